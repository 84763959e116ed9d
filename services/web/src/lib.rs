//! The HTTP listener of a server or coordinator. It only reads.
//!
//! This crate is internal to Ramkeep: any release may change it.
//!
//! # Invariants
//! 1. A peer that the cluster would not admit learns only the status codes of the probes.
//! 2. Without a certificate, a request must name a host that no other site can have. Otherwise a page
//!    in the operator's browser could read the answers (DNS rebinding).
//! 3. The listener has its own thread, and each connection has one request and a timeout. So HTTP
//!    clients delay nothing else.
#![forbid(unsafe_code)]

mod admission;
mod dashboard;
mod page;

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use ramkeep_rpc::tls::FIRST_BYTE;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::{LocalSet, spawn_local};
use tokio_rustls::TlsAcceptor;

pub use admission::Admission;
use admission::HttpPeer;
pub use dashboard::dashboard_file;
pub use page::Page;

/// Maximum number of concurrent connections. Further ones wait in the kernel's backlog.
const MAX_CONNECTIONS: usize = 128;
/// Timeout of a connection, from its accept to its last byte.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes of a request's line and headers.
const MAX_HEAD: usize = 64 << 10;
/// Backoff after a failed accept, for example for lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The pages of a process. All calls come from the listener's thread.
pub trait Site: 'static {
    /// The readiness probe. `Err` says why a rolling restart must not continue yet.
    fn readiness(&self) -> impl Future<Output = Result<(), String>>;

    /// The readiness of this process alone. The failure of another process does not affect it.
    fn self_readiness(&self) -> impl Future<Output = Result<(), String>> {
        self.readiness()
    }

    /// The page at a path, if there is one.
    fn page(&self, path: &str) -> impl Future<Output = Option<Page>>;
}

/// Answers requests on a thread of its own, for as long as the process runs. `site` is called there,
/// inside a tokio runtime.
///
/// # Errors
/// If the thread or the runtime cannot be created.
pub fn serve<S: Site>(
    listener: std::net::TcpListener,
    admission: Admission,
    site: impl FnOnce() -> S + Send + 'static,
) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let listener = {
        let _inside = runtime.enter();
        TcpListener::from_std(listener)?
    };
    let run = move || {
        let accepting = async {
            let site = site();
            accept(listener, Rc::new(Host { admission, site })).await;
        };
        LocalSet::new().block_on(&runtime, accepting);
    };
    std::thread::Builder::new().name("http".to_owned()).spawn(run).map(drop)
}

async fn accept<S: Site>(listener: TcpListener, host: Rc<Host<S>>) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    // The permit comes first, so that waiting connections take no file descriptors.
    while let Ok(permit) = permits.clone().acquire_owned().await {
        let Ok((stream, from)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        let host = host.clone();
        spawn_local(async move {
            let result =
                tokio::time::timeout(CONNECTION_TIMEOUT, host.handle_connection(stream)).await;
            if let Err(error) = result.unwrap_or_else(|late| Err(late.into())) {
                tracing::debug!(%from, %error, "an HTTP connection has failed");
            }
            drop(permit);
        });
    }
}

struct Host<S> {
    admission: Admission,
    site: S,
}

impl<S: Site> Host<S> {
    async fn handle_connection(&self, stream: TcpStream) -> io::Result<()> {
        // HTTP and HTTPS share the port. The first byte tells them apart, and stays in the socket.
        let mut first = [0];
        stream.peek(&mut first).await?;
        if first != [FIRST_BYTE] {
            let peer = self.admission.plain(stream.peer_addr()?, stream.local_addr()?);
            return self.serve_http(stream, peer).await;
        }
        let config = self.admission.identity.accepting_tls().await;
        let config = config.ok_or_else(|| io::Error::other("this process has no certificate"))?;
        let stream = TlsAcceptor::from(config).accept(stream).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let peer = match chain.first() {
            Some(own) if self.admission.identity.admits_certificate(own) => HttpPeer::Certified,
            _ => HttpPeer::Unauthenticated,
        };
        self.serve_http(stream, peer).await
    }

    async fn serve_http(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        peer: HttpPeer,
    ) -> io::Result<()> {
        let answer =
            |request| async move { Ok::<_, !>(self.answer(&request, peer).await.response()) };
        let mut http = http1::Builder::new();
        http.keep_alive(false).max_buf_size(MAX_HEAD);
        let served = http.serve_connection(TokioIo::new(stream), service_fn(answer));
        served.await.map_err(io::Error::other)
    }

    async fn answer(&self, request: &Request<Incoming>, peer: HttpPeer) -> Page {
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return Page::error(StatusCode::METHOD_NOT_ALLOWED, "these pages only read");
        }
        match (request.uri().path(), self.admission.check(peer, request.headers())) {
            ("/healthz", _) => Page::text("ok\n"),
            ("/readyz", admitted) => readiness_page(self.site.readiness().await, admitted.is_ok()),
            ("/readyz/self", admitted) => {
                readiness_page(self.site.self_readiness().await, admitted.is_ok())
            }
            (_, Err(why)) => Page::error(StatusCode::FORBIDDEN, why),
            (path, Ok(())) => self.site.page(path).await.unwrap_or_else(|| {
                Page::error(
                    StatusCode::NOT_FOUND,
                    "no such page; try /metrics, /healthz, /readyz or /readyz/self",
                )
            }),
        }
    }
}

/// The answer to a readiness probe. Only an admitted peer learns the reason.
fn readiness_page(readiness: Result<(), String>, is_admitted: bool) -> Page {
    match readiness {
        Ok(()) => Page::text("ready\n"),
        Err(why) if is_admitted => Page::unavailable(&format!("not ready: {why}")),
        Err(_) => Page::unavailable("not ready"),
    }
}
