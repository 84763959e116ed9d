//! Objects below a prefix of an S3 bucket.
//!
//! # Invariants
//! 1. Credentials come only from where a variable says. `object_store` by itself would ask the
//!    machine's metadata service.
//! 2. Plain HTTP is used only for an endpoint that is given as `http://`.

#[cfg(test)]
mod mock_tests;
mod requests;

use std::ffi::OsString;

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::path::Path;
use object_store::{ClientConfigKey, ObjectMeta, ObjectStore, ObjectStoreExt};

use self::requests::{READ_TIMEOUT, REQUEST_TIMEOUT, StallLimits, retries};
use super::ListedFile;
use crate::shell::Error;

/// Each set of settings that names a source of credentials.
const SOURCES: [&[Key]; 5] = [
    &[Key::AccessKeyId, Key::SecretAccessKey],
    &[Key::WebIdentityTokenFile, Key::RoleArn],
    &[Key::ContainerCredentialsRelativeUri],
    &[Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile],
    &[Key::MetadataEndpoint],
];

/// The settings that sign a request. `object_store` panics if one does not fit into a header.
const IN_HEADERS: [Key; 5] =
    [Key::AccessKeyId, Key::SecretAccessKey, Key::Token, Key::Region, Key::DefaultRegion];

#[derive(Clone, Debug)]
pub(super) struct Bucket {
    store: AmazonS3,
    name: String,
    prefix: Path,
}

impl Bucket {
    /// Opens `location`, which is `BUCKET/PREFIX`. Sends no request.
    pub(super) fn open(
        location: &str,
        variables: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<Self, Error> {
        let unusable = |why: String| Error::Usage(format!("cannot use s3://{location}: {why}"));
        let (name, prefix) = location.split_once('/').unwrap_or((location, ""));
        let is_plain = |ch: char| ch.is_ascii_alphanumeric() || "-._".contains(ch);
        if name.is_empty() || !name.chars().all(is_plain) {
            return Err(unusable("write it as s3://BUCKET/PREFIX".to_owned()));
        }
        let prefix = Path::parse(prefix).map_err(|why| unusable(why.to_string()))?;
        let builder = configured(variables)?.with_bucket_name(name);
        #[allow(deprecated, reason = "its successor needs aws-lc")]
        let provider = rustls::crypto::ring::default_provider();
        // The installation fails if the process already has a provider.
        drop(provider.install_default());
        let store = builder.build().map_err(|why| unusable(causes(&why)))?;
        let name = name.to_owned();
        Ok(Self { store, name, prefix })
    }

    /// Whether the prefix has an object. A whole bucket exists if it can be listed.
    pub(super) async fn exists(&self) -> Result<bool, Error> {
        let first = self.store.list(Some(&self.prefix)).try_next().await;
        let first = first.map_err(|why| self.failure("list", &self.prefix, &why))?;
        Ok(first.is_some() || self.prefix.as_ref().is_empty())
    }

    pub(super) async fn get(&self, path: &str, max_bytes: u64) -> Result<Option<Bytes>, Error> {
        let key = self.key(path);
        let Some(object) = self.found("read", &key, self.store.get(&key).await)? else {
            return Ok(None);
        };
        // The size comes with the headers, so an oversized body is never held in memory.
        if object.meta.size > max_bytes {
            return Err(Error::too_long(self.show(&key), max_bytes));
        }
        self.found("read", &key, object.bytes().await)
    }

    pub(super) async fn length(&self, path: &str) -> Result<Option<u64>, Error> {
        let key = self.key(path);
        let found = self.found("read", &key, self.store.head(&key).await)?;
        Ok(found.map(|object| object.size))
    }

    pub(super) async fn put(&self, path: &str, bytes: Bytes) -> Result<(), Error> {
        let key = self.key(path);
        let put = self.store.put(&key, bytes.into()).await;
        put.map(drop).map_err(|why| self.failure("write", &key, &why))
    }

    pub(super) async fn list(&self, folder: &str) -> Result<Vec<ListedFile>, Error> {
        let key = self.key(folder);
        let listed = |object: ObjectMeta| ListedFile {
            path: format!(
                "{folder}{}",
                (object.location.as_ref().strip_prefix(key.as_ref())).unwrap_or_default()
            ),
            bytes: object.size,
            written: object.last_modified.into(),
        };
        let all = self.store.list(Some(&key)).map_ok(listed).try_collect();
        all.await.map_err(|why| self.failure("list", &key, &why))
    }

    pub(super) async fn remove(&self, path: &str) -> Result<(), Error> {
        let key = self.key(path);
        let removed = self.store.delete(&key).await;
        self.found("remove", &key, removed).map(drop)
    }

    fn key(&self, path: &str) -> Path {
        self.prefix.parts().chain(Path::from(path).parts()).collect()
    }

    fn show(&self, key: &Path) -> String {
        format!("s3://{}/{key}", self.name)
    }

    /// Turns "not found" into `None`.
    fn found<T>(
        &self,
        verb: &'static str,
        key: &Path,
        result: object_store::Result<T>,
    ) -> Result<Option<T>, Error> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(why) => Err(self.failure(verb, key, &why)),
        }
    }

    fn failure(&self, verb: &'static str, key: &Path, why: &object_store::Error) -> Error {
        let why = causes(why);
        // The error of a listing has its status only in its text.
        let is_refused = why.contains("status code: 401") || why.contains("status code: 403");
        match Error::io(verb, self.show(key), why) {
            failure if is_refused => Error::Credentials(failure.to_string()),
            failure => failure,
        }
    }
}

/// The settings of the `AWS_*` variables. An empty variable counts as not set.
fn configured(
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Result<AmazonS3Builder, Error> {
    let mut limits = StallLimits { read_timeout: READ_TIMEOUT, limits_uploads: true };
    let mut builder = AmazonS3Builder::new()
        .with_retry(retries())
        .with_disable_bulk_delete(true)
        .with_config(Key::Client(ClientConfigKey::Timeout), REQUEST_TIMEOUT);
    for (name, value) in variables {
        let name = name.to_string_lossy();
        if name.starts_with("AWS_")
            && let Ok(key) = name.to_ascii_lowercase().parse()
            && let Some(value) = value.to_str().filter(|value| !value.is_empty())
        {
            if IN_HEADERS.contains(&key) && !value.bytes().all(|byte| byte.is_ascii_graphic()) {
                // The value may be a secret, so the message names only the variable.
                let why = format!("{name} has a space, a line break or another odd character");
                return Err(Error::Usage(why));
            }
            match key {
                Key::Client(ClientConfigKey::Timeout) => limits.limits_uploads = false,
                Key::Client(ClientConfigKey::ReadTimeout) => {
                    let wrong = |why| Error::Usage(format!("{name} is not a time like 30s: {why}"));
                    limits.read_timeout =
                        ramkeep_time_text::parse_duration(value).map_err(wrong)?;
                }
                _ => {}
            }
            builder = builder.with_config(key, value);
        }
    }
    let builder = builder.with_http_connector(limits);
    let value = |key: &Key| builder.get_config_value(key);
    let is_given = |keys: &&[Key]| keys.iter().all(|key| value(key).is_some());
    // Without a source, `object_store` would fall back to the metadata service (invariant 1).
    if !SOURCES.iter().any(is_given) {
        let why = "there are no credentials for S3; set AWS_ACCESS_KEY_ID and \
                   AWS_SECRET_ACCESS_KEY, or name a role as docs/snapshots.md shows";
        return Err(Error::Credentials(why.to_owned()));
    }
    let endpoint = value(&Key::S3Endpoint).or_else(|| value(&Key::Endpoint));
    match endpoint.map(|endpoint| (url::Url::parse(&endpoint), endpoint)) {
        None => Ok(builder),
        Some((Ok(url), _)) if url.scheme() == "https" => Ok(builder),
        Some((Ok(url), _)) if url.scheme() == "http" => Ok(builder.with_allow_http(true)),
        Some((_, endpoint)) => Err(Error::Usage(format!(
            "the S3 endpoint {endpoint:?} is not a URL; set AWS_ENDPOINT_URL to https://HOST:PORT"
        ))),
    }
}

/// The error's message, followed by each cause that the message does not already contain.
fn causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: &str = "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b";

    fn settings(line: &str) -> Result<AmazonS3Builder, Error> {
        let pairs = line.split(' ').filter_map(|pair| pair.split_once('='));
        configured(pairs.map(|(name, value)| (name.into(), value.into())))
    }

    #[test]
    fn no_client_is_made_unless_a_source_of_credentials_is_named() {
        for line in [
            "",
            "AWS_ACCESS_KEY_ID=a",
            "AWS_ACCESS_KEY_ID= AWS_SECRET_ACCESS_KEY=",
            "AWS_ROLE_ARN=role AWS_PROFILE=default AWS_METADATA_ENDPOINT=",
            "AWS_CONTAINER_CREDENTIALS_FULL_URI=http://127.0.0.1:1",
        ] {
            assert!(matches!(settings(line), Err(Error::Credentials(_))));
        }
        assert!(settings(KEYS).is_ok());
        assert!(settings("AWS_METADATA_ENDPOINT=http://127.0.0.1:1").is_ok());
    }

    #[test]
    fn a_key_that_ends_with_a_line_break_is_refused() {
        let refused = settings(&format!("{KEYS}\n"));
        assert!(matches!(refused, Err(Error::Usage(_))));
    }

    #[test]
    fn plain_http_needs_an_endpoint_that_says_so() {
        let allows = |endpoint: &str| {
            let builder = settings(&format!("{KEYS} AWS_ENDPOINT_URL={endpoint}"))?;
            let allows = builder.get_config_value(&Key::Client(ClientConfigKey::AllowHttp));
            Ok(allows.as_deref() == Some("true"))
        };
        assert_eq!(allows(""), Ok(false));
        assert_eq!(allows("https://127.0.0.1:1"), Ok(false));
        assert_eq!(allows("http://127.0.0.1:1"), Ok(true));
        assert!(matches!(allows("localhost:1"), Err(Error::Usage(_))));
    }
}
