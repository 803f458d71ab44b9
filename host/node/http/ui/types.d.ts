// The parts of proto/mks/v1/admin.proto and proto/openapi.json that the pages read. 64-bit numbers are strings.

interface Finding {
  warning: { code: string; severity: string; text: string; command: string; machine: string; steps: string[] };
  reporters: string[];
}

interface NodeReport {
  node: string;
  version: string;
  ready: boolean;
  uptime_ms: string;
  operations: string;
  records_estimate: string;
  resident_bytes: string;
  disk_bytes: string;
  delays: NodeDelay[];
}

interface NodeDelay {
  node: string;
  round_trip_us: string;
  peak_us: string;
  disk_read_us: string;
  disk_write_us: string;
}

interface Member {
  node: string;
  client_address: string;
  http_address: string;
  zone: string;
  weight: number;
  alive: boolean;
  linked: boolean;
  clock_offset_ms: string;
  leader: boolean;
  voter: boolean;
  partitions: number;
  standing: string;
  region: string;
}

interface Region {
  name: string;
  witness: boolean;
  leaving: boolean;
  members: string[];
  reachable: number;
  voters: string[];
  keyspaces: string[];
  round_trip_us?: string;
  hints: string;
  oldest_hint_ms: string;
}

interface Regions {
  regions: Region[];
  without_region: string[];
  node: string;
  region: string;
  missing: string[];
}

interface RingRange {
  first: number;
  last: number;
  owners: string[];
  next: string[];
  cut_over: boolean;
}

interface Keyspace {
  name: string;
  n: number;
  r: number;
  w: number;
  durability: string;
  ttl_ms: string;
  resolver?: string;
  data_type?: string;
  causal?: boolean;
  linearizable?: boolean;
  validator?: string;
  regions?: number;
}

interface InstalledPlugin {
  name: string;
  version: string;
  role: string;
  waits: string[];
  armed?: string;
  quarantine?: { reason: string };
  keyspaces: string[];
  parameters: Record<string, string>;
  here: { ready: boolean; conflicts: string; failures: string };
  shadows: { keyspace: string; beside: string; conflicts: string; differs: string; failures: string }[];
}

interface BuiltinPlugin {
  name: string;
  role: string;
  keyspaces: string[];
  needs_parameters: boolean;
}

interface Conflict {
  keyspace: string;
  resolver: string;
  at_ms: string;
  partition_key: string;
  sort_key: string;
  versions: { node: string; written: string; size: number; tombstone: boolean }[];
  versions_all: number;
  value?: { head: string };
}

interface CompletedBackup {
  name: string;
  began_ms: string;
}

interface BackupOptions {
  keep_hourly: number;
  keep_daily: number;
  keep_weekly: number;
  keep_monthly: number;
  keyspaces: string[];
  except: string[];
}

interface BackupSchedule {
  target: string;
  timing: { every_ms: string; keep: number };
  options?: BackupOptions;
  last?: CompletedBackup;
  failure: string;
  damage?: string;
  overdue: boolean;
  next_ms: string;
}

interface RestoreStatus {
  keyspace: string;
  backup: string;
  since_ms: string;
  done: string;
  total: string;
}

interface Point {
  at_ms: string;
  seconds: number;
  keys_read: string;
  keys_written: string;
  errors: string;
  p50_ms?: number;
  p99_ms?: number;
  disk_bytes: string;
}

interface Partitions {
  whole: number;
  degraded: number;
  unavailable: number;
}

interface NodeLoad {
  node: string;
  missing: string;
  until_ms: string;
  down_since_ms?: string;
  recent?: Point;
  cpu_cores: number;
  cores: number;
  resident_bytes: string;
  memory_limit_bytes?: string;
  disk_bytes: string;
  disk_free_bytes?: string;
  hints_held: string;
  hints_pending: string;
}

interface Rates {
  reads_per_second: number;
  writes_per_second: number;
}

interface KeyspaceTraffic extends Rates {
  id: number;
  name: string;
  concurrent_writes_per_second: number;
  plugin_ms_per_second: number;
  concurrent_writes: string;
  plugin_ms: number;
  keys_hidden: boolean;
  busiest: (Rates & { partition_key: string; sort_key: string; truncated: boolean })[];
}

interface KeyspaceUsage {
  id: number;
  keys: string;
  keys_with_siblings: string;
  bytes: string;
  exact: boolean;
  lower_bound: boolean;
}

interface AdminApi {
  identity: {
    cluster: string;
    cluster_name: string;
    node: string;
    user: string;
    enforced: boolean;
    observes: boolean;
    readable: string[];
    lost: string[];
    partitions?: Partitions;
    ready: boolean;
  };
  history: {
    run: string;
    now_ms: string;
    next_since_ms: string;
    points: Point[];
    recent?: Point;
    partitions?: Partitions;
    nodes: NodeLoad[];
  };
  traffic: { missing: string[]; keyspaces: KeyspaceTraffic[] };
  usage: { keyspaces: KeyspaceUsage[] };
  status: { backups?: { last?: CompletedBackup; schedules: BackupSchedule[]; restores: RestoreStatus[] } };
  diagnosis: { summary: string; findings: Finding[]; nodes: NodeReport[]; node: string };
  members: { members: Member[]; removed: string[] };
  ring: { partitions: number; ranges: RingRange[]; partition?: number };
  moves: { change?: { id: string; partitions: number; left: number }; waits: string[] };
  keyspaces: { keyspaces: { keyspace: Keyspace }[] };
  plugins: { plugins: InstalledPlugin[]; builtin: BuiltinPlugin[] };
  keys: {
    keys: FoundKey[];
    next: string | null;
    now_ms: number;
    partitions: number;
    partitions_done: number;
    partitions_missing: number;
  };
  versions: { partition: number; causal: boolean; owners: Owner[]; items: StoredItem[]; next: string | null };
  conflicts: { conflicts: Conflict[] };
  epochs: { events: { epoch: string; at_ms: string; who: string; what: string; times: number }[] };
}

interface FoundKey {
  key?: string;
  key_base64?: string;
  sort?: string;
  sort_base64?: string;
  values: number;
  value_bytes: number;
  expires_ms: number;
  preview?: string;
  preview_base64?: string;
  truncated?: boolean;
}

interface Owner {
  node: string;
  failure: string | null;
}

interface WithValue {
  value?: string;
  value_base64?: string;
}

interface StoredVersion extends WithValue {
  state: "live" | "replaced" | "deleted" | "expired";
  owners: string[];
  written: string;
  revision?: string;
  expires_ms: number;
  value_bytes: number;
}

interface StoredItem extends WithValue {
  sort?: string;
  sort_base64?: string;
  versions: StoredVersion[];
  failure?: string;
}
