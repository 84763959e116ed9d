//! A Redis client that shows replies as text.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use ramkeep_cluster::blocking::PATIENCE;

/// A reply: its first byte, its text, and the replies in it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Value(pub(crate) char, pub(crate) String, pub(crate) Vec<Value>);

impl std::fmt::Display for Value {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self('$' | '*', text, _) if text == "\0" => write!(f, "nil"),
            Self('$', text, _) => write!(f, "{text}"),
            Self('*' | '%' | '~' | '>', _, items) => {
                write!(f, "[{}]", Vec::from_iter(items.iter().map(Self::to_string)).join(" "))
            }
            Self(kind, text, _) => write!(f, "{kind}{text}"),
        }
    }
}

pub(crate) struct Connection<S = TcpStream>(pub(crate) BufReader<S>);

pub(crate) fn dial(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

pub(crate) fn connect(address: &str) -> Connection {
    Connection(BufReader::new(dial(address)))
}

pub(crate) fn encode(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", words.len()).into_bytes();
    for word in words.iter().map(AsRef::as_ref) {
        out.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
    }
    out
}

impl<S: Read + Write> Connection<S> {
    pub(crate) fn send(&mut self, bytes: &[u8]) {
        self.0.get_mut().write_all(bytes).unwrap();
    }

    /// `None` at the end of the connection.
    pub(crate) fn receive(&mut self) -> Option<Value> {
        let mut line = String::new();
        self.0.read_line(&mut line).ok().filter(|read| *read > 0)?;
        let kind = line.chars().next()?;
        let text = line[1..].trim_end_matches("\r\n");
        Some(match (kind, text.parse::<usize>()) {
            ('$' | '*', Err(_)) => Value(kind, "\0".to_owned(), Vec::new()),
            ('$' | '=', Ok(len)) => {
                let mut bytes = vec![0; len + 2];
                self.0.read_exact(&mut bytes).ok()?;
                Value(kind, bytes[..len].escape_ascii().to_string(), Vec::new())
            }
            ('*' | '%' | '~' | '>', Ok(len)) => {
                let items = (0..len * (1 + usize::from(kind == '%'))).map(|_| self.receive());
                Value(kind, String::new(), items.collect::<Option<_>>()?)
            }
            _ => Value(kind, text.to_owned(), Vec::new()),
        })
    }

    pub(crate) fn call(&mut self, words: &[impl AsRef<[u8]>]) -> Value {
        self.send(&encode(words));
        self.receive().expect("the connection has ended")
    }

    /// Sends commands at once. Semicolons part them, and spaces their words.
    pub(crate) fn ask(&mut self, commands: &str) -> String {
        let all =
            Vec::from_iter(commands.split("; ").map(|one| encode(&Vec::from_iter(one.split(' ')))));
        self.send(&all.concat());
        Vec::from_iter(all.iter().map(|_| self.receive().expect(commands).to_string())).join("; ")
    }

    /// Sends a command, and leaves its reply for [`Connection::reply`].
    pub(crate) fn begin(&mut self, command: &str) {
        self.send(&encode(&Vec::from_iter(command.split(' '))));
    }

    pub(crate) fn reply(&mut self) -> String {
        self.receive().map_or("closed".to_owned(), |reply| reply.to_string())
    }

    pub(crate) fn eval(&mut self, script: &str) -> String {
        self.call(&["EVAL", script, "0"]).to_string()
    }

    #[track_caller]
    pub(crate) fn refuses(&mut self, commands: &str, words: &str) {
        let replies = self.ask(commands);
        let last =
            replies.rsplit_once("; -").map_or(replies.strip_prefix('-'), |(_, last)| Some(last));
        assert!(last.is_some_and(|last| last.contains(words)), "{replies}");
    }
}
