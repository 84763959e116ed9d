//! The addresses that a process binds and advertises.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::time::Duration;

use ramkeep_command_runtime::Failure;
use ramkeep_rpc::{Address, LookupError};

/// An advertised name may exist only some time after the start, as a pod's does. It is looked up this
/// often, and at this interval.
const MAX_LOOKUPS: usize = 150;
const LOOKUP_INTERVAL: Duration = Duration::from_secs(2);

/// Parses `--advertise`, for clap.
pub(crate) fn advertise(text: &str) -> Result<Address, String> {
    match text.parse::<Address>() {
        Ok(address) if is_wildcard(&address) => {
            Err("no other machine can connect to it; give this machine's name or address".into())
        }
        parsed => parsed.map_err(|error| error.to_string()),
    }
}

/// Whether the address stands for all interfaces: `0.0.0.0` or `[::]`.
pub(crate) fn is_wildcard(address: &Address) -> bool {
    address.as_ip().is_some_and(|at| at.ip().is_unspecified())
}

/// Resolves the host name of `--listen`. Prefers an address that other machines reach, then IPv4.
/// A name that does not resolve stays, and the listener reports it.
pub(crate) fn to_bind(listen: &Address) -> Address {
    let found = resolve(listen).unwrap_or_default();
    let best = found.min_by_key(|at| (at.ip().is_loopback(), at.is_ipv6()));
    let (Some(best), Address::Tcp { host, .. }, None) = (best, listen, listen.as_ip()) else {
        return listen.clone();
    };
    if best.ip().is_loopback() && host != "localhost" {
        tracing::warn!(
            "--listen {listen} is {best} here, which no other machine can reach: use --listen \
             0.0.0.0:{} --advertise {listen}",
            best.port()
        );
    }
    best.into()
}

/// The address to advertise when there is no `--advertise`. A wildcard becomes the address from
/// which this machine reaches the coordinators.
pub(crate) fn reachable(own: &Address, coordinators: &[Address]) -> Result<Address, Failure> {
    let is_local = |at: &SocketAddr| at.ip().is_unspecified() || at.ip().is_loopback();
    let Some(at) = own.as_ip().filter(is_local) else {
        return Ok(own.clone());
    };
    let found: Vec<_> = coordinators.iter().map(resolve).collect();
    let unresolved = found.iter().find_map(|lookup| lookup.clone().err());
    let all = Vec::from_iter(found.into_iter().flatten().flatten());
    let targets = all.iter().copied();
    let targets = targets.filter(|to| !to.ip().is_unspecified() && (at.is_ipv6() || to.is_ipv4()));
    let source = targets.filter_map(source_for).min_by_key(IpAddr::is_loopback);
    let ip = match source {
        _ if at.ip().is_loopback() => at.ip(),
        Some(source) => source,
        None => {
            if let Some(mismatch) = family_mismatch(at, "the coordinators have", &all) {
                return Err(Failure::usage(mismatch));
            }
            let failure = Failure::usage(format_args!(
                "--listen {own} does not say where others reach this process, and no route to a \
                 coordinator shows it: add --advertise HOST:PORT"
            ));
            return Err(unresolved.into_iter().fold(failure, Failure::because));
        }
    };
    let advertised = SocketAddr::new(ip, at.port());
    let expects_others = is_wildcard(own) || source.is_some_and(|ip| !ip.is_loopback());
    if ip.is_loopback() && expects_others {
        tracing::warn!(
            "this process joins as {advertised}, which no other machine can reach: put this machine's \
             address in --listen or --advertise"
        );
    }
    Ok(advertised.into())
}

/// Warns if the address that this process advertises leads to IPv6 while it listens on IPv4, or the
/// reverse. Its peers would only see their connections refused. This is no error, because a proxy may
/// translate between the two. The lookups run on a thread of their own, so they delay no start.
pub(crate) fn warn_of_other_family(listening: &Address, advertised: &Address) {
    let Some(at) = listening.as_ip().filter(|_| listening != advertised) else { return };
    let advertised = advertised.clone();
    let check = move || {
        for _ in 0..MAX_LOOKUPS {
            if let Ok(found) = resolve(&advertised) {
                let subject = format!("no peer can connect: {advertised} has");
                if let Some(mismatch) = family_mismatch(at, &subject, found.as_slice()) {
                    tracing::warn!("{mismatch}");
                }
                return;
            }
            std::thread::sleep(LOOKUP_INTERVAL);
        }
    };
    if let Err(error) = std::thread::Builder::new().name("ramkeep-lookup".to_owned()).spawn(check) {
        tracing::warn!(%error, "no thread to check the advertised address");
    }
}

/// Explains that a listener `at` has another version of IP than all of `addresses`, and says what to
/// use. `subject` begins the sentence.
fn family_mismatch(at: SocketAddr, subject: &str, addresses: &[SocketAddr]) -> Option<String> {
    let family = |at: &SocketAddr| if at.ip().to_canonical().is_ipv4() { "IPv4" } else { "IPv6" };
    let other = addresses.first()?;
    let takes_both = at.ip() == Ipv6Addr::UNSPECIFIED;
    if takes_both || addresses.iter().any(|address| family(address) == family(&at)) {
        return None;
    }
    // A process without credentials may listen only on loopback.
    let ip = if at.ip().is_loopback() { other.ip() } else { Ipv6Addr::UNSPECIFIED.into() };
    Some(format!(
        "{subject} only {} addresses, but --listen {at} accepts only {}: use --listen {}",
        family(other),
        family(&at),
        SocketAddr::new(ip, at.port())
    ))
}

fn resolve(address: &Address) -> Result<std::vec::IntoIter<SocketAddr>, LookupError> {
    let Address::Tcp { host, port } = address else {
        return Ok(Vec::new().into_iter());
    };
    let found = (host.as_str(), *port).to_socket_addrs();
    found.map_err(|error| LookupError::Failed(host.clone(), error.to_string()))
}

/// The address from which this machine would send to `to`. Connecting a UDP socket sends nothing.
fn source_for(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match to {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
