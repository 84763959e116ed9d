//! Memcached's meta commands: `mg` and `ms`. A multi-get is many `mg` in one write.

use crate::protocol::{MeasuredOp, ParsedReply, Protocol, RequestBatch, line, unexpected};
use crate::workload::{KeysInFlight, key, push_value};

/// Replies come in the order of the requests.
#[derive(Default)]
pub(crate) struct Memcache {
    /// Sequence number of the next reply.
    next: u32,
}

impl Protocol for Memcache {
    #[inline]
    fn encode(&mut self, batch: RequestBatch, asked: &KeysInFlight, out: &mut Vec<u8>) {
        for (n, writes) in batch.sequences().map(|s| asked.request(s)) {
            if !writes {
                out.extend_from_slice(b"mg ");
                out.extend_from_slice(&key(n));
                out.extend_from_slice(b" v\r\n");
            } else {
                out.extend_from_slice(b"ms ");
                out.extend_from_slice(&key(n));
                out.push(b' ');
                out.extend_from_slice(&asked.value_digits);
                out.extend_from_slice(b"\r\n");
                push_value(out, n, asked.value_bytes);
                out.extend_from_slice(b"\r\n");
            }
        }
    }

    #[inline]
    fn reply(&mut self, _: MeasuredOp, input: &[u8], asked: &KeysInFlight) -> ParsedReply {
        let Some((head, used)) = line(input) else {
            return Ok(None);
        };
        let (n, writes) = asked.request(self.next);
        let bytes = match head {
            b"HD" if writes => used,
            [b'V', b'A', b' ', digits @ ..] if !writes && digits == asked.value_digits => {
                let whole = used + asked.value_bytes + 2;
                if input.len() < whole {
                    return Ok(None);
                }
                asked.check(n, &input[used..used + asked.value_bytes])?;
                whole
            }
            _ => return Err(unexpected(head)),
        };
        self.next = self.next.wrapping_add(1);
        Ok(Some((bytes, 1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::tests::{asked, value};

    #[test]
    fn hits_are_checked_and_misses_refused() {
        let mut asked = asked(&[5]);
        let hit = [b"VA 100\r\n".as_slice(), &value(5), b"\r\n"].concat();
        let progress = Memcache::default().parse(MeasuredOp::Get, &hit, &asked).unwrap();
        assert_eq!((progress.consumed, progress.completed), (hit.len(), 1));
        let cut = Memcache::default().parse(MeasuredOp::Get, &hit[..50], &asked).unwrap();
        assert_eq!(cut, crate::protocol::ParseProgress::default());
        asked.put(0, 6, false);
        let wrong = Memcache::default().parse(MeasuredOp::Get, &hit, &asked);
        assert!(wrong.unwrap_err().to_string().ends_with("key number 6"));
        let miss = Memcache::default().parse(MeasuredOp::Get, b"EN\r\n", &asked);
        assert_eq!(miss.unwrap_err().to_string(), r#"unexpected reply "EN""#);
    }
}
