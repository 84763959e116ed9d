//! Asks the servers of a cluster for their mirrors of the journal.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use ramkeep_command_runtime::Failure;
use ramkeep_coordinator::rescue::Survey;
use ramkeep_rpc::{Address, Caller, Closed, Identity, Link, PollMode};
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::mirror::{MAX_MIRROR, MAX_MIRROR_PART, MirrorReport};
use ramkeep_wire::version::LATEST_RELEASE;
use ramkeep_wire::{Party, postcards};
use tokio::time::timeout;

/// The timeout of a connection, and of each answer.
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);
/// The most servers that are asked at a time.
const MAX_ASKED: usize = 256;

/// Why an address has given no report.
enum NoReport {
    /// No server of this cluster runs there, or it cannot be reached.
    Silent(String),
    /// A process runs there, and does not accept this command's key or certificate.
    Refused(String),
    /// A server of an earlier release runs there.
    TooOld,
}

/// Asks at `further` addresses, and at all that the survivor or any mirror knows, except the `skipped`.
///
/// # Errors
/// If a mirror is too new, if one of `further` does not answer, or if a server refuses.
pub(super) async fn ask_all(
    survey: &mut Survey,
    identity: &Identity,
    further: &[Address],
    skipped: &[Address],
) -> Result<(), Failure> {
    let further = BTreeSet::from_iter(further.iter().map(Address::to_string));
    let mut asked = BTreeSet::from_iter(skipped.iter().map(Address::to_string));
    let mut refusals = Vec::new();
    loop {
        // A mirror may name servers that the survivor never knew, so each round can add addresses.
        let known = survey.addresses().into_iter().chain(further.iter().cloned());
        let new = Vec::from_iter(known.filter(|address| asked.insert(address.clone())));
        if new.is_empty() {
            break;
        }
        let asks = new.into_iter().map(async |address| (ask(identity, &address).await, address));
        let answers: Vec<_> = stream::iter(asks).buffer_unordered(MAX_ASKED).collect().await;
        for (answer, address) in answers {
            match answer {
                Ok(report) => survey.add(address, report).map_err(Failure::new)?,
                Err(NoReport::Silent(why) | NoReport::Refused(why))
                    if further.contains(&address) =>
                {
                    return Err(Failure::new(format_args!(
                        "--ask {address}: {why}. Nothing was changed"
                    )));
                }
                Err(NoReport::TooOld) => {
                    return Err(Failure::new(format_args!(
                        "the server at {address} runs a release before {LATEST_RELEASE}. Leave the servers running, \
                         and run this command with ramkeep {LATEST_RELEASE}. Nothing was changed"
                    )));
                }
                // The report names the silent servers, and the operator decides.
                Err(NoReport::Silent(_)) => {}
                Err(NoReport::Refused(why)) => refusals.push((address, why)),
            }
        }
    }
    // A server that refuses may hold the latest decisions, so the rescue must not go on without it.
    // But another program may listen where a server once was, and its refusal does not count.
    // Without any answer, the survivor alone cannot tell which addresses are out of date.
    refusals.retain(|(address, _)| survey.answers() == 0 || survey.expects_server_at(address));
    match refusals.iter().min() {
        None => Ok(()),
        Some((address, why)) => Err(Failure::new(format_args!(
            "the server at {address} cannot be asked what it holds: {why}. Give this command the \
             cluster's key, or the certificate of an operator or a coordinator. If no server of this \
             cluster runs there, name the address in --skip. Nothing was changed"
        ))),
    }
}

async fn ask(identity: &Identity, address: &str) -> Result<MirrorReport, NoReport> {
    let address: Address = address.parse().map_err(silent)?;
    let link = Link::connect(&address, identity, Party::NONE, PollMode::Never);
    let link = timeout(SERVER_TIMEOUT, link).await.map_err(silent)?.map_err(|error| {
        let is_foreign = matches!(error.refusal(), Some(Refusal::Cluster(_) | Refusal::Version(_)));
        let wants_proof = matches!(error.refusal(), Some(Refusal::Stranger));
        if error.refusal().is_some_and(Refusal::is_too_old) {
            NoReport::TooOld
        } else if (error.is_final() && !is_foreign) || wants_proof {
            NoReport::Refused(error.to_string())
        } else {
            silent(error)
        }
    })?;
    let caller = Caller::new(link);
    let mut bytes = Vec::new();
    loop {
        let offset = postcards::encode(&(bytes.len() as u64));
        let page = postcards::decode(&call(&caller, Kind::MirrorRequest, &offset).await?);
        let page: MirrorReport = page.map_err(silent)?;
        bytes.extend_from_slice(&page.bytes);
        if page.bytes.len() < MAX_MIRROR_PART || bytes.len() >= MAX_MIRROR {
            return Ok(MirrorReport { bytes, ..page });
        }
    }
}

async fn call(caller: &Caller, kind: Kind, payload: &[u8]) -> Result<Vec<u8>, NoReport> {
    let answer = caller.call(kind, payload, SERVER_TIMEOUT).await;
    answer.map_err(|error| match caller.link().closed_reason() {
        Some(Closed::Refused(Refusal::Role(_))) => NoReport::Refused(error.to_string()),
        _ => silent(error),
    })
}

fn silent(why: impl std::fmt::Display) -> NoReport {
    NoReport::Silent(why.to_string())
}
