//! `ramkeep resp copy`: copies the keys of a running Redis.

use std::path::PathBuf;
use std::time::Instant;

use clap::Args;
use indicatif::{ProgressBar, ProgressFinish};
use percent_encoding::percent_decode_str;
use ramkeep_cli_support::output::escaped;
use ramkeep_cli_support::{ConnectArgs, Failure, Printer};
use ramkeep_resp::limits::DATABASES;
use ramkeep_resp::shell::copy::{Copied, RedisSource};
use ramkeep_resp::shell::{Front, FrontSettings};
use serde_json::json;
use url::Url;

use super::REDIS_PORT;

/// The variable in which redis-cli looks for a password too.
const PASSWORD_VARIABLE: &str = "REDISCLI_AUTH";

/// Arguments of `resp copy`.
#[derive(Clone, Debug, Args)]
pub(super) struct CopyArgs {
    /// The source, as `redis://[USER[:PASSWORD]@]HOST[:PORT][/DB]`, or `rediss://` for TLS. Without DB,
    /// all databases. The password may also be in the variable REDISCLI_AUTH
    url: String,
    /// Replace the keys that the cluster has already, instead of keeping them
    #[arg(long)]
    replace: bool,
    /// The authorities that may have signed the certificate of a source with TLS
    #[arg(
        long,
        value_name = "FILE",
        default_value = "/etc/ssl/certs/ca-certificates.crt"
    )]
    source_authority: PathBuf,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl CopyArgs {
    /// No error repeats the URL, which may have a password.
    fn source(&self) -> Result<RedisSource, Failure> {
        let wrong = || {
            Failure::usage(
                "expected the source as redis://[USER[:PASSWORD]@]HOST[:PORT][/DB], or rediss://...",
            )
        };
        let url = Url::parse(&self.url)
            .ok()
            .filter(|url| matches!(url.scheme(), "redis" | "rediss"))
            .ok_or_else(wrong)?;
        let db = Some(url.path().trim_start_matches('/'))
            .filter(|db| !db.is_empty())
            .map(|db| {
                let db = db.parse().ok().filter(|db| *db < DATABASES);
                db.ok_or_else(|| {
                    Failure::usage(format_args!(
                        "the URL's database must be 0 to {}",
                        DATABASES - 1
                    ))
                })
            });
        let decoded = |text| Vec::from_iter(percent_decode_str(text));
        let password = url
            .password()
            .map(decoded)
            .or_else(|| Some(std::env::var_os(PASSWORD_VARIABLE)?.into_encoded_bytes()));
        let user = Some(decoded(url.username())).filter(|user| !user.is_empty());
        Ok(RedisSource {
            host: url
                .host_str()
                .ok_or_else(wrong)?
                .trim_matches(['[', ']'])
                .to_owned(),
            port: url.port().unwrap_or(REDIS_PORT),
            authorities: (url.scheme() == "rediss").then(|| self.source_authority.clone()),
            login: user.into_iter().chain(password).map(Into::into).collect(),
            db: db.transpose()?,
        })
    }

    pub(super) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let (source, began) = (self.source()?, Instant::now());
        let front = Front::new(self.connect.client().await?, FrontSettings::default());
        let (bar, mut counts) = (
            ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear),
            [0_u64; 3],
        );
        let mut tell = |db, key: &[u8], copied| {
            match copied {
                Copied::Done => counts[0] += 1,
                Copied::Kept => counts[1] += 1,
                Copied::Failed(why) => {
                    counts[2] += 1;
                    bar.suspend(|| {
                        output.warn(
                            "not_copied",
                            &format!("key {} of database {db} is not copied: {why}", escaped(key)),
                        );
                    });
                }
            }
            bar.set_message(format!("{} keys are copied", counts[0]));
        };
        let ended = front.copy(&source, self.replace, &mut tell).await;
        drop(bar);
        let ([copied, kept, failed], seconds) = (counts, began.elapsed().as_secs_f64());
        ended.map_err(|why| {
            Failure::new(why).because(format_args!(
                "{copied} keys were copied; mend that, and run the copy again"
            ))
        })?;
        let text = format!(
            "{copied} keys copied in {seconds:.2} s; {kept} were there and are kept, {failed} failed"
        );
        output.line(
            text,
            &json!({ "copied": copied, "kept": kept, "failed": failed, "seconds": seconds }),
        )?;
        match failed {
            0 => Ok(()),
            _ => Err(Failure::new(format_args!(
                "{failed} keys are not copied; the warnings name them"
            ))),
        }
    }
}
