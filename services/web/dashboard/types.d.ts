// What `cluster.json` holds. services/monitor/src/dashboard.rs writes it.

export type Level = "good" | "risk" | "down";

/** Counts since a master started. The latencies are buckets by `Cluster.bounds_us`. */
export interface Traffic {
  reads: number;
  writes: number;
  refused: number;
  read_latency: number[];
  write_latency: number[];
}

export interface Server {
  id: number;
  address: string;
  domain: string | null;
  state: string;
  level: Level;
  memory: { live: number; capacity: number; objects: number } | null;
  replicas: number | null;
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
  coordinators: { id: number; state: string }[];
  servers: Server[];
  bounds_us: number[];
  table_count: number;
  tables: { name: string; bytes: number }[];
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
}
