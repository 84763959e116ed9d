//! Timeouts and retries of requests to S3.
//!
//! An upload gets no answer until its last byte is sent, so a slow link looks like a dead one. The
//! timeout of an upload therefore adapts. For a segment of 8 MiB with the default settings:
//!
//! ```text
//!  first attempt    20 s + 8 MiB at 1 MiB/s = 28 s
//!  second attempt   56 s
//!  third attempt    112 s
//! ```
//!
//! Later uploads keep the longer timeout.
//!
//! # Invariants
//! 1. Retries are limited by time, never by number.
//! 2. A stalled request times out early enough to be retried. Every request may be sent twice.
//! 3. A slow link is not a stall. The read timeout of `reqwest` also runs while a body is sent, so
//!    an upload has its own timeout, which grows with its length and with each upload that timed
//!    out.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::BoxFuture;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{BackoffConfig, ClientOptions, RetryConfig};

/// Timeout of one attempt, unless `AWS_TIMEOUT` is set. Several segments share the link.
pub(super) const REQUEST_TIMEOUT: &str = "5m";
/// Read timeout, unless `AWS_READ_TIMEOUT` is set.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// Time after which a request is no longer retried.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// Initial estimate of the upload rate, in bytes per second.
const UPLOAD_RATE: f64 = (1 << 20) as f64;
/// The errors with which a store says that a body has not arrived.
const STALLED_UPLOAD_CODES: [&str; 2] = ["RequestTimeout", "IncompleteBody"];

pub(super) fn retries() -> RetryConfig {
    RetryConfig {
        backoff: BackoffConfig { init_backoff: MIN_BACKOFF, max_backoff: MAX_BACKOFF, base: 3.0 },
        // Enough that the time always runs out first (invariant 1).
        max_retries: (RETRY_TIMEOUT.as_millis() / MIN_BACKOFF.as_millis()) as usize,
        retry_timeout: RETRY_TIMEOUT,
    }
}

/// A connector whose clients detect stalls.
#[derive(Clone, Copy, Debug)]
pub(super) struct StallLimits {
    pub(super) read_timeout: Duration,
    /// Whether uploads get an adaptive timeout. False if `AWS_TIMEOUT` is set.
    pub(super) limits_uploads: bool,
}

impl HttpConnector for StallLimits {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let connect = |options| ReqwestConnector::default().connect(&options);
        Ok(HttpClient::new(WatchedClient {
            limits: *self,
            plain: connect(options.clone().with_read_timeout(self.read_timeout))?,
            uploads: connect(options.clone().with_read_timeout_disabled())?,
            timeout_factor: AtomicU32::new(1),
            has_warned: AtomicBool::new(false),
        }))
    }
}

#[derive(Debug)]
struct WatchedClient {
    limits: StallLimits,
    plain: HttpClient,
    uploads: HttpClient,
    /// Multiplier of the upload timeout. It doubles after a timeout.
    timeout_factor: AtomicU32,
    has_warned: AtomicBool,
}

impl WatchedClient {
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type="));
        let sent = match request.body().content_length() {
            0 => self.plain.execute(request).await,
            _ if !self.limits.limits_uploads => self.uploads.execute(request).await,
            bytes => self.upload(request, bytes).await,
        };
        let sent = match sent {
            Ok(response) if is_listing || response.status() == 400 => read_whole(response).await,
            other => other,
        };
        match sent {
            Ok(response) => {
                if response.status().is_server_error() || response.status() == 429 {
                    self.warn(&response.status().to_string());
                }
                Ok(response)
            }
            Err(error)
                if matches!(error.kind(), HttpErrorKind::Unknown | HttpErrorKind::Decode) =>
            {
                Err(error)
            }
            Err(error) => {
                let why = super::causes(&error);
                self.warn(&why);
                // `object_store` repeats a removal only after an error of this kind.
                Err(HttpError::new(HttpErrorKind::Request, io::Error::other(why)))
            }
        }
    }

    async fn upload(&self, request: HttpRequest, bytes: usize) -> Result<HttpResponse, HttpError> {
        let timeout_factor = self.timeout_factor.load(Relaxed);
        let sending = Duration::from_secs_f64(bytes as f64 / UPLOAD_RATE);
        let limit = self.limits.read_timeout.saturating_add(sending).saturating_mul(timeout_factor);
        let sent = tokio::time::timeout(limit, self.uploads.execute(request)).await;
        sent.unwrap_or_else(|_| {
            // Uploads that time out together double the factor once, not once each.
            self.timeout_factor.fetch_max(timeout_factor.saturating_mul(2), Relaxed);
            let why = format!("no answer in {limit:.0?}; on a slow line, set AWS_TIMEOUT");
            Err(HttpError::new(HttpErrorKind::Timeout, io::Error::other(why)))
        })
    }

    /// Logs the first failure, to explain why the command waits.
    fn warn(&self, why: &str) {
        if !self.has_warned.swap(true, Relaxed) {
            tracing::warn!(why, "a request to S3 failed; trying for up to {RETRY_TIMEOUT:?}");
        }
    }
}

/// Reads the body within the attempt. `object_store` retries neither a listing whose body is cut, nor the
/// status 400 with which S3 ends an upload that has stalled.
async fn read_whole(response: HttpResponse) -> Result<HttpResponse, HttpError> {
    let interrupted = |why| HttpError::new(HttpErrorKind::Interrupted, io::Error::other(why));
    let (head, body) = response.into_parts();
    let body = body.bytes().await.map_err(|error| interrupted(super::causes(&error)))?;
    let is_named = |code: &&str| String::from_utf8_lossy(&body).contains(&format!("<Code>{code}<"));
    match STALLED_UPLOAD_CODES.into_iter().filter(|_| head.status == 400).find(is_named) {
        Some(code) => Err(interrupted(format!("400 {code}"))),
        None => Ok(HttpResponse::from_parts(head, body.into())),
    }
}

impl HttpService for WatchedClient {
    fn call<'a, 'b>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
    {
        Box::pin(self.send(request))
    }
}
