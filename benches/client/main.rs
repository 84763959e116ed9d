//! What the client costs: reads of one key of a server, one at a time, beside a bare echo of as
//! many bytes over a socket whose ends both poll; then with many tasks, and many keys at a time.
#![forbid(unsafe_code)]

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::{BenchResult, end, median, print_head, short};
use ramkeep_client::blocking::BlockingClient;
use ramkeep_client::{Builder as Settings, Client, Table, Transport};
use ramkeep_wire::data::{ITEM_HEADER_LEN, REQUEST_HEADER_LEN, RESPONSE_ITEM_LEN};
use ramkeep_wire::envelope::HEADER_LEN;
use tokio::runtime::Builder;
use tokio::task::JoinSet;

const KEY: [u8; 20] = [b'k'; 20];
const VALUE: [u8; 100] = [b'v'; 100];
const REQUEST: usize = HEADER_LEN + REQUEST_HEADER_LEN + ITEM_HEADER_LEN + KEY.len();
const RESPONSE: usize = HEADER_LEN + RESPONSE_ITEM_LEN + VALUE.len();
/// Echoes and reads alternate in chunks of this size, so noise affects both alike.
const CHUNK: usize = 1_000;
/// Round trips to discard at the start of a chunk, until both ends poll.
const WARM_UP: usize = 100;
/// Tasks that read at once.
const TASKS: usize = 64;
/// Keys of a `multi_read`.
const BATCH: usize = 100;

/// Measures the client library's reads in several runtimes, beside a bare echo.
#[derive(Debug, Parser)]
struct ClientArgs {
    /// Single reads of one measurement, in thousands
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..))]
    thousands: u16,
    /// Rounds; the table shows medians over them
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The way to the server: tcp, unix, shm
    #[arg(long, default_value_t = Transport::Tcp)]
    transport: Transport,
}

fn main() -> ExitCode {
    end("client", compare(&ClientArgs::parse()))
}

fn compare(args: &ClientArgs) -> BenchResult<()> {
    let reads = usize::from(args.thousands) * CHUNK;
    let rounds = args.rounds;
    let shape = "--coordinators 1 --servers 1 --replicas 0";
    let cluster = BenchCluster::start(shape)?;
    let echo = TcpListener::bind("127.0.0.1:0")?;
    let echo_at = echo.local_addr()?;
    std::thread::spawn(move || serve_echo(&echo));
    let settings =
        Client::builder().coordinators(&cluster.up.coordinators).transport(args.transport);
    print_head(&["caller", "read, us", "over echo", "64 tasks, op/s", "multi_read, op/s"]);
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(measure("one thread", &settings, echo_at, reads, rounds))?;
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(measure("two workers, main future", &settings, echo_at, reads, rounds))?;
    let name = "two workers, task";
    let moved = settings.clone();
    let task = runtime.spawn(async move { measure(name, &moved, echo_at, reads, rounds).await });
    runtime.block_on(task)??;
    drop(runtime);
    measure_blocking(&settings, echo_at, reads * rounds)
}

fn measure_blocking(settings: &Settings, echo_at: SocketAddr, count: usize) -> BenchResult<()> {
    let table = BlockingClient::connect_with(settings.clone())?.table("t")?;
    let mut echoes = Vec::new();
    let mut reads = Vec::new();
    for _ in 0..count / CHUNK {
        echoes.extend(echo(echo_at)?.split_off(WARM_UP));
        for number in 0..CHUNK {
            let start = Instant::now();
            assert!(table.read(KEY)?.is_some());
            reads.extend((number >= WARM_UP).then(|| start.elapsed().as_nanos() as u64));
        }
    }
    println!("| blocking | {} |  |  |", beside_echo(&reads, &echoes));
    Ok(())
}

/// Prints a line of the table.
async fn measure(
    name: &str,
    settings: &Settings,
    echo_at: SocketAddr,
    count: usize,
    rounds: usize,
) -> BenchResult<()> {
    let client = settings.clone().connect().await?;
    let table = client.create_table("t").await?;
    table.write(KEY, VALUE).await?;
    let mut echoes = Vec::new();
    let mut reads = Vec::new();
    let mut of_tasks = Vec::new();
    let mut of_batches = Vec::new();
    for _ in 0..rounds {
        for _ in 0..count / CHUNK {
            echoes.extend(echo(echo_at)?.split_off(WARM_UP));
            reads.extend(read(&table, CHUNK).await?.split_off(WARM_UP));
        }
        of_tasks.push(tasks(&table, TASKS, count * 8).await?);
        of_batches.push(multi_read(&table, BATCH, count * 32).await?);
    }
    let [of_tasks, of_batches] = [of_tasks, of_batches].map(median).map(short);
    let alone = beside_echo(&reads, &echoes);
    println!("| {name} | {alone} | {of_tasks} | {of_batches} |");
    Ok(())
}

/// Two cells: the median read in microseconds, and its ratio to the median echo.
fn beside_echo(reads: &[u64], echoes: &[u64]) -> String {
    let micros = |nanos: &[u64]| median(nanos.iter().map(|&nanos| nanos as f64 / 1e3));
    let read = micros(reads);
    format!("{read:.1} | {:.2}", read / micros(echoes))
}

/// The time that each read took, in nanoseconds.
async fn read(table: &Table, rounds: usize) -> BenchResult<Vec<u64>> {
    let mut times = Vec::with_capacity(rounds);
    for _ in 0..rounds {
        let start = Instant::now();
        let object = table.read(KEY).await?;
        times.push(start.elapsed().as_nanos() as u64);
        assert!(object.is_some_and(|object| object.value == VALUE[..]));
    }
    Ok(times)
}

async fn tasks(table: &Table, depth: usize, rounds: usize) -> BenchResult<f64> {
    let start = Instant::now();
    let mut tasks = JoinSet::new();
    for _ in 0..depth {
        let table = table.clone();
        tasks.spawn(async move { read(&table, rounds / depth).await });
    }
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    Ok((rounds / depth * depth) as f64 / start.elapsed().as_secs_f64())
}

async fn multi_read(table: &Table, count: usize, rounds: usize) -> BenchResult<f64> {
    let keys = vec![KEY; count];
    let start = Instant::now();
    for _ in 0..rounds / count {
        assert_eq!(table.multi_read(&keys).await?.len(), count);
    }
    Ok((rounds / count * count) as f64 / start.elapsed().as_secs_f64())
}

/// The times of a chunk of round trips, over a connection of its own.
fn echo(address: SocketAddr) -> BenchResult<Vec<u64>> {
    let stream = TcpStream::connect(address)?;
    let mut response = [0; RESPONSE];
    set_polled(&stream)?;
    let mut times = Vec::with_capacity(CHUNK);
    for _ in 0..CHUNK {
        let start = Instant::now();
        (&stream).write_all(&[1; REQUEST])?;
        spin_read(&stream, &mut response)?;
        times.push(start.elapsed().as_nanos() as u64);
    }
    Ok(times)
}

/// Answers on one connection after the other. Sleeps between them, so as not to take the server's
/// core.
fn serve_echo(listener: &TcpListener) -> std::io::Result<()> {
    loop {
        let (stream, _) = listener.accept()?;
        set_polled(&stream)?;
        while spin_read(&stream, &mut [0; REQUEST]).is_ok() {
            (&stream).write_all(&[1; RESPONSE])?;
        }
    }
}

fn set_polled(stream: &TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    stream.set_nonblocking(true)
}

fn spin_read(mut stream: &TcpStream, mut into: &mut [u8]) -> std::io::Result<()> {
    while !into.is_empty() {
        match stream.read(into) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(count) => into = &mut into[count..],
            Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::yield_now(),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
