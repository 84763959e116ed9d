//! Parses the URL of a Redis. Messages never include the URL, which may contain a password.

use percent_encoding::percent_decode_str;
use url::Url;

use super::source::RedisSource;
use super::tls::SourceTls;
use crate::limits::DATABASES;
use crate::protocol::REDIS_PORT;

/// The variable in which redis-cli looks for a password too.
const PASSWORD_VARIABLE: &str = "REDISCLI_AUTH";
/// The supported query parameters of a URL.
const PARAMETERS: [&str; 3] = ["db", "username", "password"];

impl RedisSource {
    /// Parses a URL. `tls` applies if it begins with `rediss://`. Calls `warn` if a part is ignored.
    pub fn from_url(text: &str, tls: SourceTls, warn: impl Fn(&str)) -> Result<Self, String> {
        const WRONG: &str =
            "expected the URL as redis://[USER[:PASSWORD]@]HOST[:PORT][/DB], or rediss://...";
        let url = Url::parse(text).map_err(|_| WRONG)?;
        let tls = match url.scheme() {
            "redis" => None,
            "rediss" => Some(tls),
            _ => return Err(WRONG.to_owned()),
        };
        if url.query_pairs().any(|pair| !PARAMETERS.contains(&&*pair.0)) {
            let known = PARAMETERS.join(", ");
            warn(&format!("the URL's parameters are ignored, except for {known}"));
        }
        Ok(Self {
            host: url.host_str().ok_or(WRONG)?.trim_matches(['[', ']']).to_owned(),
            port: url.port().unwrap_or(REDIS_PORT),
            tls,
            login: login(&url).into_iter().map(Into::into).collect(),
            db: database(&url)?,
            is_only_node: false,
        })
    }
}

/// The value of a parameter in the query of a URL.
fn parameter(url: &Url, name: &str) -> Option<String> {
    let pair = url.query_pairs().find(|pair| pair.0 == name);
    pair.map(|pair| pair.1.into_owned())
}

/// The database that the path or the query names.
fn database(url: &Url) -> Result<Option<u8>, String> {
    let path = url.path().trim_matches('/');
    let in_query = url.query_pairs().filter(|pair| pair.0 == "db");
    let named = (!path.is_empty()).then(|| path.into());
    let mut only = None;
    for text in named.into_iter().chain(in_query.map(|pair| pair.1)) {
        let Some(db) = text.parse().ok().filter(|db| *db < DATABASES) else {
            let last = DATABASES - 1;
            return Err(format!("the URL's database must be 0 to {last}"));
        };
        if only.replace(db).is_some_and(|other| other != db) {
            return Err("the URL names two databases".to_owned());
        }
    }
    Ok(only)
}

/// The arguments of `AUTH`.
fn login(url: &Url) -> Vec<Vec<u8>> {
    let decoded = |text| Vec::from_iter(percent_decode_str(text));
    let user = Some(decoded(url.username())).filter(|user| !user.is_empty());
    let user = user.or_else(|| Some(parameter(url, "username")?.into_bytes()));
    let password = url
        .password()
        .map(decoded)
        .or_else(|| Some(parameter(url, "password")?.into_bytes()))
        .or_else(|| Some(std::env::var_os(PASSWORD_VARIABLE)?.into_encoded_bytes()));
    user.into_iter().chain(password).collect()
}
