//! Answers the Redis commands of `ramkeep bench` and stores nothing. Its latency is that of the
//! machine and of the benchmark's own pacer.
#![forbid(unsafe_code)]

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

/// The default `--value-size` of `ramkeep bench`, which verifies the length of each value.
const VALUE_BYTES: usize = 100;

fn main() -> io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    println!("redis://{}", listener.local_addr()?);
    loop {
        let (stream, _) = listener.accept()?;
        std::thread::spawn(move || serve(&stream));
    }
}

/// Answers each command of two words like `GET`, and all others like `SET`.
fn serve(mut stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let value = format!("${VALUE_BYTES}\r\n{}\r\n", "v".repeat(VALUE_BYTES));
    let mut input = BufReader::new(stream);
    let mut replies = String::new();
    loop {
        let words = read_length(&mut input)?;
        for _ in 0..words {
            let with_line_end = read_length(&mut input)? + 2;
            io::copy(&mut input.by_ref().take(with_line_end), &mut io::sink())?;
        }
        replies.push_str(if words == 2 { &value } else { "+OK\r\n" });
        if input.buffer().is_empty() {
            stream.write_all(replies.as_bytes())?;
            replies.clear();
        }
    }
}

/// Reads the header of an array or a string. Fails at the end of the stream.
fn read_length(input: &mut impl BufRead) -> io::Result<u64> {
    let mut line = String::new();
    input.read_line(&mut line)?;
    line.trim_start_matches(['*', '$']).trim_end().parse().map_err(io::Error::other)
}
