// What `cluster.json` holds. services/monitor/src/dashboard.rs writes it.

/** `lost` is `good` after a loss of data. */
export type Level = "good" | "lost" | "risk" | "down";

/** Counts since a master started. */
export interface Traffic {
  /** Whether the master has its lease. If not, it answers none of the operations that it counts. */
  serves: boolean;
  reads: number;
  writes: number;
  refused: number;
  /** The histograms of reads and of writes, with buckets by `Cluster.bounds_us`. */
  latencies: number[][];
  /** The operations in each histogram that were not served. */
  timed_refusals: number[];
}

/** Something that an operator can do. Its texts can hold the names of tables. */
export interface Step {
  text: string;
  /** Lines for a shell, each of which takes the step by itself. */
  commands: string[];
}

/** Findings that have the same remedy. */
export interface Advice {
  findings: string[];
  remedy: string | null;
  /** The steps of the remedy, or the choices that it leaves. */
  steps: Step[];
  /** Whether the first remedy is likely to end these findings too. */
  is_effect: boolean;
}

export interface Table {
  name: string;
  /** While a tablet is not served, the last size that is known. */
  bytes: number | null;
  tablets: number;
  /** The tablets that are not served. */
  unserved: number;
}

export interface Server {
  id: number;
  address: string;
  domain: string | null;
  state: string;
  level: Level;
  memory: { live: number; limit: number; is_nearly_full: boolean; objects: number } | null;
  replicas: number | null;
  /** The part of its time that the busiest worker spends on requests. */
  busy_percent: number | null;
  traffic: Traffic | null;
  /** What would follow its crash. Null unless it is a master that is up. */
  failover: Failover | null;
}

export interface Failover {
  /** The server that would take over. */
  standby: number | null;
  /** Which server is ready, or why none is. */
  text: string;
  outage_us: number | null;
}

export interface Cluster {
  /** When the servers were asked, by a clock of the coordinator that serves the page. */
  at_ms: number;
  /** How long ago that was. */
  age_ms: number;
  cluster: string;
  leader: number;
  level: Level;
  verdict: string;
  reasons: string[];
  /** The most important first. */
  advice: Advice[];
  /** The steps that give up data which is missing. */
  last_resort: Step[];
  /** The data that is lost for good, the newest first. `master` is null for the data of an earlier cluster. */
  losses: { master: number | null; text: string }[];
  coordinators: { id: number; address: string; state: string }[];
  /** The coordinator that serves the page. */
  served_by: number;
  /** Whether its `--http` has named the port. */
  has_fixed_port: boolean;
  servers: Server[];
  /** As in `status --json`, with a note. */
  headroom: {
    bytes: number | null;
    objects: number | null;
    memory: number | null;
    limit: "memory" | "frames" | "disk" | null;
    /** What the figures mean, or why there are none. */
    note: string;
    /** Whether the cluster cannot ride out a crash. */
    is_at_risk: boolean;
  };
  bounds_us: number[];
  /** Only `all-tables.json` lists every table. */
  tables: { count: number; unserved: number; listed: Table[] };
  recoveries: { master: number; phase: string; stuck: boolean }[];
  recovered: { master: number; took_us: number | null }[];
  adoptions: { master: number; text: string; waits: string | null }[];
  moves: { id: number; from: number; to: number; bytes: number; closed: boolean; why: string | null }[];
  work_left: { what: string; text: string }[];
  obstacle: string | null;
}

/** What happened between two answers, per second. A latency is null without operations. */
export interface Rates {
  reads: number;
  writes: number;
  refused: number;
  /** Median and p99 of reads, and then of writes, in microseconds. */
  latencies: (number | null)[];
  byServer: Map<number, number>;
}

export interface Entry {
  when: string;
  text: string;
  level?: Level;
  /** Which limit an event counts against; by default that of changes. */
  kind?: "crash" | "change" | "move";
}
