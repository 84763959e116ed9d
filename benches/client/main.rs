//! What the client costs: reads of one key of a server, one at a time, beside a bare echo of as
//! many bytes over a socket whose ends both poll; then with many tasks, and many keys at a time.
//!
//! `cargo build --release && cargo run --release -p ramkeep-benches --bin client -- [rounds]
//! [turns] [tcp|unix|shm]`
#![forbid(unsafe_code)]

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::ExitCode;
use std::time::Instant;

use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::process::Cores;
use ramkeep_benches::{BenchResult, end};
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

fn main() -> ExitCode {
    end("client", compare())
}

fn compare() -> BenchResult<()> {
    let mut arguments = std::env::args().skip(1).map(|text| text.parse::<usize>());
    let rounds = arguments.next().transpose()?.unwrap_or(50_000);
    let turns = arguments.next().transpose()?.unwrap_or(3);
    let transport = std::env::args().nth(3).map(|text| text.parse());
    let transport = transport.transpose()?.unwrap_or(Transport::Tcp);
    let shape = "--coordinators 1 --servers 1 --replicas 0";
    let cluster = BenchCluster::start(Cores::choose(false)?, shape)?;
    let echo = TcpListener::bind("127.0.0.1:0")?;
    let echo_at = echo.local_addr()?;
    std::thread::spawn(move || serve_echo(&echo));
    let settings = Client::builder()
        .coordinators(&cluster.coordinators)
        .transport(transport);
    println!("on a current-thread runtime");
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(measure(&settings, echo_at, rounds, turns))?;
    println!("in the main future of a multi-thread runtime");
    let runtime = Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    runtime.block_on(measure(&settings, echo_at, rounds, 1))?;
    println!("in a task of a multi-thread runtime");
    let moved = settings.clone();
    let task = runtime.spawn(async move { measure(&moved, echo_at, rounds, 1).await });
    runtime.block_on(task)??;
    drop(runtime);
    println!("with the blocking client");
    measure_blocking(&settings, echo_at, rounds)
}

fn measure_blocking(settings: &Settings, echo_at: SocketAddr, rounds: usize) -> BenchResult<()> {
    let table = BlockingClient::connect_with(settings.clone())?.table("t")?;
    let (mut echoes, mut reads) = (Vec::new(), Vec::new());
    for _ in 0..rounds / CHUNK {
        echoes.extend(echo(echo_at)?.split_off(WARM_UP));
        for round in 0..CHUNK {
            let start = Instant::now();
            assert!(table.read(KEY)?.is_some());
            reads.extend((round >= WARM_UP).then(|| start.elapsed().as_nanos() as u64));
        }
    }
    print_ratio(echoes, reads);
    Ok(())
}

async fn measure(
    settings: &Settings,
    echo_at: SocketAddr,
    rounds: usize,
    turns: usize,
) -> BenchResult<()> {
    let client = settings.clone().connect().await?;
    let table = client.create_table("t").await?;
    table.write(KEY, VALUE).await?;
    for _ in 0..turns {
        let (mut echoes, mut reads) = (Vec::new(), Vec::new());
        for _ in 0..rounds / CHUNK {
            echoes.extend(echo(echo_at)?.split_off(WARM_UP));
            reads.extend(read(&table, CHUNK).await?.split_off(WARM_UP));
        }
        print_ratio(echoes, reads);
        for depth in [8, 64] {
            let rate = tasks(&table, depth, rounds * 8).await?;
            println!("{depth} tasks: {rate:.0} reads/s");
        }
        for count in [100, 1_000] {
            let rate = multi_read(&table, count, rounds * 32).await?;
            println!("multi_read of {count}: {rate:.0} objects/s");
        }
    }
    Ok(())
}

fn print_ratio(echoes: Vec<u64>, reads: Vec<u64>) {
    let echo = print("bare echo", echoes);
    println!("ratio {:.2}", print("read", reads) / echo);
}

/// Prints percentiles of times in nanoseconds, and returns the median.
fn print(what: &str, mut times: Vec<u64>) -> f64 {
    times.sort_unstable();
    let at = |part: f64| times[((times.len() - 1) as f64 * part) as usize] as f64 / 1e3;
    let (p50, p99, p999) = (at(0.5), at(0.99), at(0.999));
    println!("{what:24} p50 {p50:7.2} us   p99 {p99:7.2}   p999 {p999:7.2}");
    p50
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
