//! The HTTP endpoints of a process, and their flags.
//!
//! Two probes answer different questions. Say that server 2 of three has crashed:
//!
//! ```text
//!  on server 1     question                          answer
//!  /readyz         may the next process be stopped?  503, until the cluster is whole
//!  /readyz/self    does this process work?           200
//! ```
//!
//! An orchestrator uses the second, or one crash would take all servers out of service.

mod coordinator;
mod dashboard;
mod front;
mod leader;
mod server;

use std::net::{SocketAddr, TcpListener};

use clap::Args;
use ramkeep_command_runtime::{Failure, machine};
use ramkeep_monitor::Process;
use ramkeep_rpc::{Address, Identity, ProcessHealth};
use ramkeep_web::{Admission, Page, Site};

pub(crate) use self::coordinator::CoordinatorSite;
pub(crate) use self::front::FrontSite;
pub(crate) use self::leader::Leader;
pub(crate) use self::server::ServerSite;
use crate::instances::Instance;
use crate::process::data_watch::LOST_FILES;

/// The flags of a process's HTTP listener.
#[derive(Clone, Debug, Args)]
pub(crate) struct HttpArgs {
    /// Serve /metrics, /healthz, /readyz and a coordinator's dashboard here: to this user on this
    /// machine, and over HTTPS to holders of the cluster's certificates
    #[arg(long, value_name = "HOST:PORT", value_parser = tcp)]
    http: Option<(String, u16)>,
    /// Let everybody who reaches --http read its pages. They show no keys and no values
    #[arg(long)]
    http_open: bool,
    /// Names by which visitors reach --http, beside IP addresses, localhost and its own host
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    http_host: Vec<String>,
}

/// Parses `HOST:PORT`.
pub(crate) fn tcp(text: &str) -> Result<(String, u16), String> {
    match text.parse::<Address>().map_err(|error| error.to_string())? {
        Address::Tcp { host, port } => Ok((host, port)),
        Address::Unix(_) => Err("write HOST:PORT".to_owned()),
    }
}

/// A port that is bound, and not served yet.
pub(crate) struct HttpPort {
    listener: TcpListener,
    admission: Admission,
    /// Whether `--http` has named the port, and has not left the choice to the system.
    pub(crate) is_fixed: bool,
}

impl HttpArgs {
    /// Takes the port of one of several servers.
    pub(crate) fn count_up(&mut self, instance: Instance) -> Result<(), Failure> {
        if let Some((_, port)) = &mut self.http {
            *port = instance.port(*port)?;
        }
        Ok(())
    }

    /// Binds the port of `--http`, if there is one. `identity` is that of this process.
    pub(crate) fn bind(&self, identity: &Identity) -> Result<Option<HttpPort>, Failure> {
        let Some((host, port)) = &self.http else {
            return Ok(None);
        };
        let bind = || TcpListener::bind((host.trim_matches(['[', ']']), *port));
        let listener = machine::retry_until_released(bind, machine::is_taken).map_err(|error| {
            Failure::new(format_args!("cannot listen on --http {host}:{port}: {error}"))
        })?;
        let admission = Admission {
            identity: identity.clone(),
            is_open: self.http_open,
            hosts: self.http_host.iter().chain([host]).cloned().collect(),
        };
        Ok(Some(HttpPort { listener, admission, is_fixed: *port != 0 }))
    }
}

impl HttpPort {
    /// Serves the site that `site` creates, and returns the bound address.
    pub(crate) fn serve<S: Site>(
        self,
        site: impl FnOnce() -> S + Send + 'static,
    ) -> Result<SocketAddr, Failure> {
        let address = self.listener.local_addr();
        let served = ramkeep_web::serve(self.listener, self.admission, site).and(address);
        served.map_err(|error| Failure::new(format_args!("cannot serve --http: {error}")))
    }
}

/// This process, as a survey would find it.
fn own_process(role: &'static str, id: u64, identity: &Identity) -> Process {
    Process {
        role,
        id,
        address: String::new(),
        version: Some(identity.newest()),
        report: Some(ProcessHealth::report(identity)),
        refuses: false,
    }
}

/// Fails if this process has lost the files that a restart needs.
fn own_readiness() -> Result<(), String> {
    if ProcessHealth::now().has_lost_files { Err(LOST_FILES.to_owned()) } else { Ok(()) }
}

fn metrics_page(text: Result<String, std::fmt::Error>) -> Page {
    match text {
        Ok(text) => Page::new(ramkeep_monitor::prometheus::scrape::CONTENT_TYPE, text),
        Err(error) => Page::unavailable(&format!("cannot write the metrics: {error}")),
    }
}
