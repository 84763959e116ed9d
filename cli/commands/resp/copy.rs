//! `ramkeep resp copy`: copies the keys of a running Redis.

use std::path::PathBuf;
use std::time::Instant;

use clap::Args;
use indicatif::{ProgressBar, ProgressFinish};
use ramkeep_command_runtime::output::escaped;
use ramkeep_command_runtime::{ConnectArgs, Failure, Printer};
use ramkeep_resp::shell::copy::{Copied, CopyOmissions, CopyOptions, RedisSource, SourceTls};
use ramkeep_resp::shell::{Front, FrontSettings};
use ramkeep_wire::plural;
use serde_json::json;

#[derive(Clone, Debug, Args)]
pub(super) struct CopyArgs {
    /// The source, as `redis://[USER[:PASSWORD]@]HOST[:PORT][/DB]`, or `rediss://` for TLS. Without DB,
    /// all databases. `?db=DB` works too. The password may also be in the variable REDISCLI_AUTH
    url: String,
    /// Replace the keys that the cluster has already, instead of keeping them
    #[arg(long)]
    replace: bool,
    /// Copy hash fields that have a time to live as permanent fields
    #[arg(long)]
    persist_fields: bool,
    /// Of a Redis Cluster, copy only the node in the URL instead of all masters
    #[arg(long)]
    only_this_node: bool,
    /// The authorities that may have signed the certificate of a source with TLS, or that certificate
    #[arg(long, value_name = "FILE", default_value = "/etc/ssl/certs/ca-certificates.crt")]
    source_authority: PathBuf,
    /// The certificate to show to a source with TLS
    #[arg(long, value_name = "FILE")]
    source_certificate: Option<PathBuf>,
    /// The key of --source-certificate, unless it is in that file
    #[arg(long, value_name = "FILE", requires = "source_certificate")]
    source_key: Option<PathBuf>,
    #[command(flatten)]
    connect: ConnectArgs,
}

fn warn_of(omissions: &CopyOmissions, output: Printer) {
    for why in &omissions.left_behind {
        output.warn("left_behind", why);
    }
    if let count @ 1.. = omissions.evicted_by_source {
        let why = format!(
            "Redis has evicted {} during the copy, so the copy may be incomplete",
            plural::count(count, "key")
        );
        output.warn("evicted", &why);
    }
    if let count @ 1.. = omissions.evicted_by_cluster {
        let why = format!(
            "the cluster has evicted {} of these databases during the copy; to keep all, raise their \
             `ramkeep table quota` or add memory, and run the copy again",
            plural::count(count, "key")
        );
        output.warn("evicted", &why);
    }
}

impl CopyArgs {
    fn source(&self, output: Printer) -> Result<RedisSource, Failure> {
        let tls = SourceTls {
            authorities: self.source_authority.clone(),
            certificate: self.source_certificate.clone(),
            key: self.source_key.clone(),
        };
        let source = RedisSource::from_url(&self.url, tls, |why| output.warn("ignored", why));
        let source = source.map_err(Failure::usage)?;
        if source.tls.is_none() && self.source_certificate.is_some() {
            return Err(Failure::usage(
                "--source-certificate needs TLS: begin the URL with rediss://",
            ));
        }
        Ok(RedisSource { is_only_node: self.only_this_node, ..source })
    }

    pub(super) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let source = self.source(output)?;
        let options = CopyOptions { replaces: self.replace, persists_fields: self.persist_fields };
        let began = Instant::now();
        let front = Front::new(self.connect.client().await?, FrontSettings::default());
        let bar = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
        let mut counts = [0_u64; 3];
        let mut on_event = |db, key: &[u8], copied| {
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
            bar.set_message(format!(
                "{} copied",
                plural::count_with(counts[0], "key is", "keys are")
            ));
        };
        let ended = front.copy(&source, options, &mut on_event).await;
        drop(bar);
        let [copied, kept, failed] = counts;
        let seconds = began.elapsed().as_secs_f64();
        let omissions = ended.map_err(|why| {
            Failure::new(why).because(format_args!(
                "{} copied; mend that, and run the copy again",
                plural::count_with(copied, "key was", "keys were")
            ))
        })?;
        warn_of(&omissions, output);
        let evicted = omissions.evicted_by_source + omissions.evicted_by_cluster;
        let text = format!(
            "{} copied in {seconds:.2} s; {kept} kept as found in the cluster, {failed} failed, {evicted} evicted",
            plural::count(copied, "key")
        );
        output.line(
            text,
            &json!({ "copied": copied, "kept": kept, "failed": failed, "evicted": evicted, "seconds": seconds }),
        )?;
        match failed {
            0 => Ok(()),
            _ => Err(Failure::new(format_args!(
                "{} not copied; see the warnings above",
                plural::count_with(failed, "key is", "keys are")
            ))),
        }
    }
}
