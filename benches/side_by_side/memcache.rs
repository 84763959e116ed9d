//! Memcached's meta commands: `mg` and `ms`. A multi-get is many `mg` in one write.

use crate::protocol::{MeasuredOp, ParsedReply, Protocol, RequestBatch, line, unexpected};
use crate::workload::{KeysInFlight, VALUE_BYTES, check, key, value};

/// Replies come in the order of the requests.
#[derive(Default)]
pub(crate) struct Memcache {
    /// Sequence number of the next reply.
    next: u32,
}

impl Protocol for Memcache {
    #[inline]
    fn encode(&mut self, batch: RequestBatch, asked: &KeysInFlight, out: &mut Vec<u8>) {
        for n in batch.sequences().map(|s| asked.key_number(s)) {
            if matches!(batch.op, MeasuredOp::Get | MeasuredOp::MultiGet) {
                out.extend_from_slice(b"mg ");
                out.extend_from_slice(&key(n));
                out.extend_from_slice(b" v\r\n");
            } else {
                out.extend_from_slice(b"ms ");
                out.extend_from_slice(&key(n));
                out.extend_from_slice(b" 100\r\n");
                out.extend_from_slice(&value(n));
                out.extend_from_slice(b"\r\n");
            }
        }
    }

    #[inline]
    fn reply(&mut self, op: MeasuredOp, input: &[u8], asked: &KeysInFlight) -> ParsedReply {
        let Some((head, used)) = line(input) else {
            return Ok(None);
        };
        let n = asked.key_number(self.next);
        let bytes = match (head, op) {
            (b"HD", MeasuredOp::Set) => used,
            (b"VA 100", MeasuredOp::Get | MeasuredOp::MultiGet) => {
                let whole = used + VALUE_BYTES + 2;
                if input.len() < whole {
                    return Ok(None);
                }
                check(n, &input[used..used + VALUE_BYTES])?;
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

    #[test]
    fn hits_are_checked_and_misses_refused() {
        let mut asked = KeysInFlight::new();
        asked.put(0, 5);
        let hit = [b"VA 100\r\n".as_slice(), &value(5), b"\r\n"].concat();
        let progress = Memcache::default()
            .parse(MeasuredOp::Get, &hit, &asked)
            .unwrap();
        assert_eq!((progress.consumed, progress.completed), (hit.len(), 1));
        let cut = Memcache::default()
            .parse(MeasuredOp::Get, &hit[..50], &asked)
            .unwrap();
        assert_eq!(cut, crate::protocol::ParseProgress::default());
        asked.put(0, 6);
        let wrong = Memcache::default().parse(MeasuredOp::Get, &hit, &asked);
        assert!(wrong.unwrap_err().to_string().ends_with("key number 6"));
        let miss = Memcache::default().parse(MeasuredOp::Get, b"EN\r\n", &asked);
        assert_eq!(miss.unwrap_err().to_string(), r#"unexpected reply "EN""#);
    }
}
