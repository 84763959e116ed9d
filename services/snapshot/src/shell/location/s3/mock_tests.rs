//! A bucket against a mock on loopback that fails, stalls or is slow.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use super::requests::RETRY_TIMEOUT;
use super::*;

const SHORT_TIMEOUT: &str = "AWS_READ_TIMEOUT=1s";
/// Timeout after which a request counts as hung.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);
const VALUE: &str = "0123456789";

/// The mock's reaction to a request.
#[derive(Clone, Copy)]
enum MockAction {
    Serve,
    ServeAfter(Duration),
    Fail(u16),
    Stall,
    StallInBody,
    CutBody,
    BadRequest(&'static str),
}

/// Returns a mocked bucket and its request counter. `action_for` maps a request's number to its
/// action.
fn mocked(
    settings: &str,
    action_for: impl Fn(usize) -> MockAction + Send + 'static,
) -> (Bucket, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let requests = Arc::new(AtomicUsize::new(0));
    let count = requests.clone();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let action = action_for(count.fetch_add(1, Relaxed));
            thread::spawn(move || answer(stream?, action));
        }
    });
    let line = format!(
        "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b AWS_ENDPOINT_URL=http://{address} {settings}"
    );
    let pairs = line.split(' ').filter_map(|pair| pair.split_once('='));
    let variables = pairs.map(|(name, value)| (name.into(), value.into()));
    (Bucket::open("bucket/prefix", variables).unwrap(), requests)
}

/// Serves one request. Every object has [`VALUE`], and every listing is empty.
fn answer(mut stream: TcpStream, action: MockAction) -> std::io::Result<()> {
    let mut input = BufReader::new(stream.try_clone()?);
    let mut head = String::new();
    while input.read_line(&mut head)? > 2 {}
    let header = |name| head.lines().find_map(|line| line.strip_prefix(name));
    let length = header("content-length: ").map_or(0, |text| text.parse().unwrap());
    input.read_exact(&mut vec![0; length])?;
    let (status, range, body) = match (action, header("range: bytes=")) {
        (MockAction::Fail(status), _) => (status, String::new(), ""),
        (MockAction::BadRequest(body), _) => (400, String::new(), body),
        _ if head.contains("list-type=2") => (200, String::new(), "<ListBucketResult/>"),
        (_, None) => (200, String::new(), VALUE),
        (_, Some(range)) => {
            let from: usize = range.split('-').next().unwrap().parse().unwrap();
            let header = format!("Content-Range: bytes {range}/{}\r\n", VALUE.len());
            (206, header, &VALUE[from..])
        }
    };
    let whole = format!(
        "HTTP/1.1 {status} Status\r\n{range}Content-Length: {}\r\nETag: \"e\"\r\n\
         Last-Modified: Sun, 27 Dec 2026 00:00:00 GMT\r\nConnection: close\r\n\r\n{body}",
        body.len()
    );
    let sent = match action {
        MockAction::Stall => 0,
        MockAction::StallInBody | MockAction::CutBody => whole.len() - body.len() / 2,
        _ => whole.len(),
    };
    if let MockAction::ServeAfter(delay) = action {
        thread::sleep(delay);
    }
    stream.write_all(&whole.as_bytes()[..sent])?;
    if matches!(action, MockAction::CutBody) {
        return Ok(());
    }
    // The connection stays open until the client gives it up.
    input.read_to_end(&mut Vec::new()).map(drop)
}

async fn with_timeout<T>(work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let done = tokio::time::timeout(TEST_TIMEOUT, work).await;
    done.expect("the request hangs")
}

#[tokio::test]
async fn a_store_that_fails_for_some_seconds_is_outwaited() {
    let back = Instant::now() + Duration::from_secs(6);
    let (bucket, _) = mocked("", move |_| match Instant::now() < back {
        true => MockAction::Fail(503),
        false => MockAction::Serve,
    });
    with_timeout(bucket.put("file", VALUE.into())).await.unwrap();
}

#[tokio::test]
#[ignore = "needs two minutes"]
async fn a_store_that_keeps_failing_is_given_up_only_when_the_time_is_over() {
    let (bucket, _) = mocked("", |_| MockAction::Fail(503));
    let began = Instant::now();
    let failure = bucket.put("file", VALUE.into()).await.unwrap_err();
    assert!(began.elapsed() >= RETRY_TIMEOUT);
    assert!(failure.to_string().contains("503"), "{failure}");
}

#[tokio::test]
async fn a_refusal_is_not_repeated() {
    let (bucket, requests) = mocked("", |_| MockAction::Fail(403));
    let refused = with_timeout(bucket.put("file", VALUE.into())).await;
    assert!(matches!(refused, Err(Error::Credentials(_))));
    assert_eq!(requests.load(Relaxed), 1);
}

#[tokio::test]
async fn each_kind_of_request_is_repeated_after_a_stall() {
    let (bucket, requests) = mocked(SHORT_TIMEOUT, |number| match number % 2 {
        0 => MockAction::Stall,
        _ => MockAction::Serve,
    });
    with_timeout(bucket.put("file", VALUE.into())).await.unwrap();
    assert_eq!(with_timeout(bucket.get("file", 99)).await, Ok(Some(VALUE.into())));
    assert_eq!(with_timeout(bucket.length("file")).await, Ok(Some(10)));
    assert!(with_timeout(bucket.list("folder")).await.unwrap().is_empty());
    with_timeout(bucket.remove("file")).await.unwrap();
    assert!(requests.load(Relaxed) >= 10);
}

#[tokio::test]
async fn of_bad_requests_only_a_stalled_upload_is_repeated() {
    let (bucket, requests) = mocked("", |number| match number {
        0 => MockAction::BadRequest("<Error><Code>RequestTimeout</Code></Error>"),
        1 => MockAction::Serve,
        _ => MockAction::BadRequest("<Error><Code>InvalidArgument</Code></Error>"),
    });
    with_timeout(bucket.put("file", VALUE.into())).await.unwrap();
    let refused = with_timeout(bucket.put("file", VALUE.into())).await.unwrap_err();
    assert!(refused.to_string().contains("InvalidArgument"), "{refused}");
    assert_eq!(requests.load(Relaxed), 3);
}

#[tokio::test]
async fn a_listing_whose_body_is_cut_or_stalls_is_repeated() {
    let (bucket, _) = mocked(SHORT_TIMEOUT, |number| match number {
        0 => MockAction::CutBody,
        2 => MockAction::StallInBody,
        _ => MockAction::Serve,
    });
    assert!(with_timeout(bucket.list("folder")).await.unwrap().is_empty());
    assert_eq!(with_timeout(bucket.exists()).await, Ok(false));
}

#[tokio::test]
async fn a_download_that_stalls_goes_on_where_it_was() {
    let (bucket, _) = mocked(SHORT_TIMEOUT, |number| match number {
        0 => MockAction::StallInBody,
        _ => MockAction::Serve,
    });
    assert_eq!(with_timeout(bucket.get("file", 99)).await, Ok(Some(VALUE.into())));
}

#[tokio::test]
async fn a_slow_line_costs_only_its_first_upload_a_repetition() {
    let slow = |_| MockAction::ServeAfter(Duration::from_millis(2_500));
    let (bucket, requests) = mocked(SHORT_TIMEOUT, slow);
    with_timeout(bucket.put("first", VALUE.into())).await.unwrap();
    let before = requests.load(Relaxed);
    with_timeout(bucket.put("second", VALUE.into())).await.unwrap();
    assert_eq!(requests.load(Relaxed), before + 1);

    let (bucket, requests) = mocked(&format!("{SHORT_TIMEOUT} AWS_TIMEOUT=1m"), slow);
    with_timeout(bucket.put("file", VALUE.into())).await.unwrap();
    assert_eq!(requests.load(Relaxed), 1);
}

#[tokio::test]
async fn a_prefix_without_objects_does_not_exist() {
    let (bucket, _) = mocked("", |_| MockAction::Serve);
    assert_eq!(with_timeout(bucket.exists()).await, Ok(false));
}
