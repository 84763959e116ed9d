//! A server's flags together with the sizes that were chosen for it.

use ramkeep_backup::DiskOptions;
use ramkeep_backup::layout::{Geometry, MAX_FRAMES};
use ramkeep_backup::shell::geometry;
use ramkeep_command_runtime::sizing::{
    Budget, FRAMES_PER_SEGMENT, ServerShape, ServerSizes, ShareClaim, SizeRequest,
};
use ramkeep_command_runtime::{Failure, Size, machine};
use ramkeep_rpc::Address;
use ramkeep_server::core::AssumedSettings;
use ramkeep_server::shell::ServerOptions;

use super::ServerArgs;
use crate::instances::directories::has_frames;

impl ServerArgs {
    /// Sizes these `servers` together. Decides their budget and claims its share, unless a parent has done so.
    pub(super) fn size<'a>(
        &self,
        servers: &'a [Self],
    ) -> Result<(Vec<SizedServer<'a>>, Budget, Option<ShareClaim>), Failure> {
        let shapes = servers.iter().map(|own| Ok((own.data.clone(), own.shape()?)));
        let request = SizeRequest {
            ram: self.ram,
            memory: self.memory,
            prefault: self.resources.prefault,
            servers: shapes.collect::<Result<_, Failure>>()?,
        };
        let (budget, claim) = match self.budget {
            Some(budget) => (budget, None),
            None => Budget::decide(&request)?,
        };
        let sized = servers.iter().zip(&request.servers).map(|(args, (data, shape))| {
            let budget = budget.with_directory(data, shape);
            budget.size(shape).map(|(shape, sizes)| SizedServer { args, sizes, shape, budget })
        });
        Ok((sized.collect::<Result<_, _>>()?, budget, claim))
    }

    /// The geometry of the directory's frames, if they have joined a cluster. Others hold nothing, and bind to nothing.
    pub(super) fn used_geometry(&self) -> Option<Geometry> {
        geometry(&self.data).filter(|_| has_frames(&self.data))
    }

    fn shape(&self) -> Result<ServerShape, Failure> {
        Ok(ServerShape {
            has_master: !self.no_master,
            has_backup: !self.no_backup,
            segment_size: self.own_segment_size().into(),
            replicas: self.learned_replicas,
            frames: self.frames.map(u64::from),
            stored_frames: self.used_geometry().map_or(0, |found| found.frames().into()),
            replica_memory: self.disk.replica_memory,
            is_in_memory: machine::is_in_memory(machine::nearest_existing(&self.data)),
            may_share_ram: !self.resources.prefault,
            workers: self.resources.workers.into(),
            listeners: self.listen.len() as u64,
            has_tls: self.credentials.identity()?.has_tls(),
        })
    }
}

pub(super) struct SizedServer<'a> {
    pub(super) args: &'a ServerArgs,
    pub(super) sizes: ServerSizes,
    shape: ServerShape,
    budget: Budget,
}

impl SizedServer<'_> {
    pub(super) fn log_size(&self) {
        self.budget.log(&self.shape, &self.sizes);
        if self.args.resources.prefault && !self.prefaults() {
            tracing::warn!("--prefault has no effect, because it needs --ram SIZE or --memory");
        }
    }

    /// Call this with the directory's lock.
    pub(super) fn record_size(&self) {
        self.budget.record(&self.args.data, &self.shape);
    }

    pub(super) fn master_memory(&self) -> u64 {
        if self.args.no_master { 0 } else { self.sizes.memory }
    }

    pub(super) fn prefaults(&self) -> bool {
        self.args.resources.prefault && !self.budget.is_default
    }

    /// The frames that this start asks for. The disk needs no room for further ones of an earlier start.
    pub(super) fn wanted_frames(&self) -> u32 {
        u32::try_from(self.sizes.frames).unwrap_or(u32::MAX)
    }

    /// Computes the geometry of the frames. An existing directory keeps its segment size and all
    /// its frames, because any may hold a replica.
    pub(super) fn geometry(&self) -> Result<Geometry, Failure> {
        let stored = self.shape.stored_frames as u32;
        if let Some(requested) = self.args.frames.filter(|requested| *requested < stored) {
            let data = self.args.data.display();
            tracing::warn!(
                "{data} keeps its {stored} frames, not {requested}: frames are never removed"
            );
        }
        Geometry::new(self.wanted_frames().max(stored), self.shape.segment_size as u32).map_err(|_| {
            let flag = match self.args.frames {
                Some(frames) => format!("--frames {frames}"),
                None => format!("--memory {}", Size(self.sizes.memory)),
            };
            Failure::usage(format_args!(
                "{flag} is out of range: a backup has 1 to {MAX_FRAMES} frames, by default \
                 {FRAMES_PER_SEGMENT} for each segment of --memory; leave the flag out for its default"
            ))
        })
    }

    /// The most RAM that this server takes, in whole MiB.
    pub(super) fn ram_bound(&self) -> Size {
        Size(self.shape.bound(&self.sizes).div_ceil(1 << 20).saturating_mul(1 << 20))
    }

    pub(super) fn disk_options(&self) -> DiskOptions {
        DiskOptions {
            sync_every: self.args.disk.sync_every,
            battery: self.args.disk.battery,
            replica_memory: self.sizes.replica_memory,
            ram: self.budget.server_ram(&self.shape, &self.sizes),
        }
    }

    pub(super) fn options(&self) -> Result<ServerOptions, Failure> {
        let args = self.args;
        Ok(ServerOptions {
            domain: args.domain.clone(),
            roles: args.roles(),
            coordinators: args.coordinators()?.iter().map(Address::to_string).collect(),
            memory: self.sizes.memory,
            prefault: self.prefaults(),
            scrub_every: args.resources.scrub_every,
            standby_from: args.resources.standby_from.0,
            planned_log: args
                .resources
                .standby_from
                .0
                .and(self.budget.planned_log(&self.shape, &self.sizes)),
            assumed: self.assumed(),
        })
    }

    /// The settings of the cluster that the sizes depend on, and that neither a flag nor the directory has told.
    fn assumed(&self) -> AssumedSettings {
        let is_told = self.args.segment_size.is_some() || has_frames(&self.args.data);
        let matters = self.shape.has_backup || self.shape.replicas.is_some();
        AssumedSettings {
            segment_size: (matters && !is_told).then_some(self.shape.segment_size as u32),
            replicas: self.shape.replicas.filter(|_| self.budget.replicas.is_none()),
        }
    }
}

/// Warns if the `servers` of the flags `args` would not fit when they are full, or have no disk.
pub(super) fn check_machine(args: &ServerArgs, servers: &[SizedServer<'_>]) {
    let sum = |bytes: fn(&SizedServer<'_>) -> u64| {
        Size(servers.iter().map(bytes).fold(0, u64::saturating_add))
    };
    let bound = sum(|server| server.ram_bound().0);
    let frames = sum(|it| ServerShape { stored_frames: 0, ..it.shape }.frame_bytes(&it.sizes));
    // The folder of an instance may be a mount point.
    let directory = machine::nearest_existing(&servers[0].args.data);
    tracing::info!("these settings take at most {}MiB of RAM", bound.0 >> 20);
    machine::check_capacity(bound, frames, directory);
    if args.no_backup {
        args.disk.warn_of_no_effect("this server has --no-backup");
    } else {
        args.disk.warn_if_in_memory(directory);
    }
}
