// The parts of the API's answers that the page uses. `openapi.json` describes them all.

/** Something, or lists of it in lists. */
export type Deep<T> = T | Deep<T>[];

/** An action that a token can be allowed; see `src/crdt/access/action.rs`. */
export type Action =
  | "cluster.read"
  | "service.read"
  | "job.read"
  | "workflow.read"
  | "file.list"
  | "secret.list"
  | "state.list"
  | "state.read"
  | "state.write"
  | "logs.read"
  | "events.read"
  | "metrics.read"
  | "workflow.approve"
  | "service.deploy"
  | "service.control"
  | "service.delete"
  | "schedule.run"
  | "program.exec"
  | "job.run"
  | "job.control"
  | "workflow.deploy"
  | "workflow.run"
  | "workflow.control"
  | "workflow.delete"
  | "workflow.download"
  | "file.write"
  | "file.delete"
  | "file.download"
  | "secret.write"
  | "secret.delete"
  | "volume.snapshot"
  | "volume.write"
  | "volume.download"
  | "volume.delete"
  | "image.download"
  | "image.delete"
  | "node.control"
  | "node.manage"
  | "cluster.upgrade"
  | "secret.export"
  | "ticket.manage"
  | "token.manage"
  | "settings.manage"
  | "notify.manage"
  | "backup.manage"
  | "audit.read";

export interface Session {
  id: string | null;
  holder: string;
  role: "read" | "operate" | "approve" | "admin";
  run_as: string[];
  scope: string[];
  actions: Action[];
  expires: string | null;
}
export interface Consequence {
  fate: "lost" | "stops" | "kept" | "finishes" | "moves";
  kind: string;
  subject: string;
  message: string;
  needs_force: boolean;
}
export interface Problem {
  subject: string;
  kind: string;
  code: string;
  message: string;
  hint: string;
}
export interface ServiceCount {
  service: string;
  mode: string;
  stopped: boolean;
  desired: number;
  running: number;
  ready: number;
}
export interface Voter {
  node: string;
  status: string;
}
export interface Ledger {
  voters: Voter[];
  leader: string | null;
  quorum: number;
  in_reach: number;
  fires: boolean;
  why: string | null;
}
export interface Left {
  instance: string;
  reason: string;
}
export interface Drain {
  state: string;
  since: string;
  left: Left[];
}
export interface Capacity {
  cores: number;
  memory_bytes: number;
  kernel: string;
  landlock_abi: number;
  cgroup: string;
}
export interface ClusterNode {
  name: string;
  status: string;
  since: string;
  is_me: boolean;
  os: string | null;
  arch: string | null;
  version: string | null;
  addresses: string[];
  labels: Record<string, string>;
  joined_at: string;
  started_at: string | null;
  instances: number;
  role: string;
  capacity: Capacity | null;
  drain: Drain | null;
  http: string | null;
}
export interface Status {
  node: string | null;
  cluster: string;
  version: string;
  nodes: ClusterNode[];
  services: ServiceCount[];
  leftover_runs: { service: string; run_id: string; node: string }[];
  problems: Problem[];
  ledger: Ledger;
}
export interface ImageRef {
  os: string;
  arch: string;
  hash: string;
  size: number;
  file_name: string;
  /** Present if a folder was deployed. A deploy that keeps the folder must send the image back unchanged. */
  release?: { built: object | null };
  /** Present if the program runs in a container image. */
  container?: { reference: string; digest: string };
}
export interface Route {
  host: string;
  path: string;
  methods: string[];
  service: string | null;
  port: string | null;
  redirect: string | null;
  tls: string;
  state: string;
}
export interface RouteTraffic {
  host: string;
  path: string;
  requests: number;
  server_errors: number;
  latency_mean_ms: number | null;
  latency_p99_ms: number | null;
  failures: { cause: string; at: string; detail: string }[];
}
export interface Certificate {
  host: string;
  services: string[];
  source: string;
  secret: string | null;
  state: string;
  issuer: string | null;
  not_after: string | null;
  error: string | null;
}
export interface RevisionFailure {
  /** Null for `preDeploy`. */
  instance: string | null;
  node: string;
  run: string;
  at: string;
  error: string;
  lines: string[] | null;
}
export interface RevisionFile {
  path: string;
  mounted: boolean;
  change: "added" | "changed" | "removed";
}
export interface Revision {
  revision: number;
  id: string;
  description: string;
  by: string | null;
  commit: string | null;
  released: boolean;
  failure: RevisionFailure | null;
  status: string;
  tag: string;
  mode: string;
  cron_schedule: string | null;
  stopped: boolean;
  suspended: boolean;
  cause: string;
  author: string;
  at: string;
  images: ImageRef[];
  spec: string;
  reason: string | null;
  like: number | null;
  health: string | null;
}
export interface Exit {
  code: number | null;
  signal: number | null;
  at: string;
  oom_kills: number;
}
export interface Instance {
  instance: string;
  service: string;
  index: number;
  node: string;
  node_status: string;
  state: string;
  ready: boolean;
  revision: number;
  current: boolean;
  wanted: boolean;
  run: string | null;
  pid: number | null;
  started_at: string | null;
  restarts: number;
  exit: Exit | null;
  error: string | null;
  retry_at: string | null;
  ports: Record<string, number>;
  tag: string | null;
  unhealthy: string | null;
  pending?: { revision: number; cannot_start: boolean; reason: string | null };
}
export interface Placement {
  node: string | null;
  desired: number;
  running: number;
  in_spec: boolean;
}
export interface Service {
  service: string;
  revision: Revision;
  placements: Placement[];
  instances: Instance[];
}
export interface Rebalanced {
  service: string;
  moves: { instance: string; from: string; to: string }[];
}
export interface AppRevision {
  revision: number;
  id: string;
  current: boolean;
  tag: string;
  commit: string | null;
  by: string | null;
  author: string;
  at: string;
  cause: string;
  like: number | null;
  outcome: string;
  failure: { service: string; revision: number; reason: string } | null;
  changed: Record<string, number>;
}
export interface AppPart {
  name: string;
  service: string;
  mode: string | null;
  tag: string | null;
  state: string;
  desired: number;
  ready: number;
  reasons: string[];
}
export interface App {
  app: string;
  revision: AppRevision;
  parts: AppPart[];
}
export interface AppRevised {
  changed: boolean;
  parts: { service: string; change: string; replaces: boolean }[];
}
export interface InstanceUsage {
  instance: string;
  node: string;
  run: string;
  memory: number | null;
  memory_max: number | null;
  cpu_us: number | null;
  pids: number | null;
  disk: number | null;
}
export interface ServiceUsage {
  instances: InstanceUsage[];
  silent: { node: string; reason: string }[];
  past?: { timestamp: string; memory: number; cpu_us: number }[];
}
export interface Finding {
  subject: string;
  kind: string;
  state: string;
  well: boolean;
  lines: string[];
  message: string;
  hint: string | null;
}
export interface CronRow {
  run_id: string | null;
  scheduled_at: string;
  started_at: string | null;
  ended_at: string | null;
  status: string;
  state: string;
  exit_code: number | null;
  attempts: number | null;
  error: string | null;
  node: string | null;
  trigger: string;
  count: number;
  last_scheduled_at: string;
  revision: number | null;
}
export interface Cron {
  service: string;
  cron_schedule: string;
  timezone: string;
  suspended: boolean;
  next: string[];
  rows: CronRow[] | null;
}
export interface CronHistory {
  service: string;
  jobs: { node: string | null; holder: string | null; asked: number }[];
  rows: CronRow[];
  only_node: string | null;
}
export interface Job {
  job_id: string;
  name: string;
  state: string;
  cancelled: boolean;
  queue: string;
  priority: number;
  command: string;
  /** Not in lists. */
  argv?: string[];
  checkout?: string;
  owner: string;
  submitted_by: string | null;
  metadata: Record<string, string>;
  node: string | null;
  attempt: number;
  attempts_max: number;
  exit_code: number | null;
  signal: number | null;
  error: string | null;
  waits_for: string | null;
  submitted_at: string;
  started_at: string | null;
  ended_at: string | null;
  retry_of: string | null;
  terminal: boolean;
  number: number;
  changed: number;
}
export interface NewJob {
  spec: string;
  images: ImageRef[];
  files: unknown[];
  owner: string;
  metadata: Record<string, string>;
  retry_of?: string | null;
}
export interface Queue {
  queue: string;
  paused: boolean;
  queued: number;
  running: number;
  ended: number;
  keep: number;
  keep_seconds: number;
}
export interface WorkflowInput {
  name: string;
  type: "text" | "number" | "flag";
  default: string | null;
  options: string[];
  description: string;
}
export interface Workflow {
  workflow: string;
  description: string;
  revision: number;
  deployed_at: string;
  deployed_by: string;
  paused: boolean;
  inputs: WorkflowInput[];
  steps: string[];
  last_run: { run_id: string; state: string; begun_at: string } | null;
  spec?: string;
}
export interface WorkflowDeployed {
  workflow: string;
  revision: number;
  changed: boolean;
  warning?: string;
  notes?: string[];
}
export interface WorkflowStep {
  step: string;
  title?: string;
  matrix?: Record<string, string>;
  needs: number[];
  state: string;
  question: string | null;
  job_id: string | null;
  node: string | null;
  exit_code: number | null;
  error: string | null;
  started_at: string | null;
  ended_at: string | null;
  decided_by: string | null;
  approvers?: string[];
  approvals_required?: number;
  approved_by?: string[];
  outputs?: Record<string, string>;
  phases?: { phase: string; state: string; took_ms: number }[];
  plan?: { hash: string; text: string };
  covered_plans?: string[];
  waits_for?: string;
  artifacts_size?: number;
}
export interface WorkflowRun {
  run_id: string;
  workflow: string;
  revision: number;
  state: string;
  cancelled: boolean;
  inputs: Record<string, string>;
  owner: string;
  begun_at: string;
  ended_at: string | null;
  retry_of: string | null;
  commit?: {
    sha: string;
    ref: string;
    message: string;
    author: string;
    reported_state?: string;
    report_error?: string;
  };
  concurrency_group?: string;
  queued_behind?: string;
  superseded_by?: string;
  steps_total: number;
  steps_ended: number;
  question: string | null;
  /** Not in lists. */
  steps: WorkflowStep[];
  number: number;
  changed: number;
}
export interface SharedFile {
  name: string;
  size: number;
  modified: string;
  original_filename: string;
  digest: string;
  directory: boolean;
  executable: boolean;
  used_by: string[];
  nodes: string[];
  service: string | null;
}
export interface Secret {
  name: string;
  description: string;
  updated: string;
  version: number;
  used_by: string[];
  services: string[];
  readable_by: string[];
}
export interface Snapshot {
  id: string;
  volume: string;
  instance: string;
  service: string;
  origin: number;
  node: string;
  taken_at: string;
  cause: string;
  files: number;
  size: number;
  added: number;
  paused_ms: number;
  holders: string[];
  targets: string[];
  local: boolean;
  readable: boolean;
}

export interface SnapshotAttempt {
  id: string;
  instance: string;
  volumes: string[];
  node: string;
  cause: string;
  started_at: string | null;
  state: string;
  bytes: number;
  error: string | null;
}

export interface Volume {
  volume: string;
  instance: string;
  service: string;
  node: string;
  size: number | null;
  limit: number | null;
  since: string;
  state: string;
}
/** A restore, move or failover of an instance's volumes. */
export interface Transfer {
  id: string;
  instance: string;
  service: string;
  kind: string;
  state: string;
  to: string;
  started_at: string;
  volumes: { volume: string; taken_at: string | null; size: number | null }[];
  emptied: string[];
  error: string | null;
}
/** The permissions of a token, or of the tokens that a rule issues. */
export interface Grant {
  role: string;
  run_as: string[];
  scope: string[];
  allow: string[];
}
export interface TokenRule extends Grant {
  name: string;
  issuer: string;
  audience: string | null;
  claims: Record<string, string>;
}
export interface Token extends Grant {
  id: string;
  holder: string;
  rule: string | null;
  created: string;
  expires: string;
  valid: boolean;
}
export interface Ticket {
  id: string;
  expires: string;
  uses_left: number;
  role: string;
}
export interface AuditEntry {
  timestamp: string;
  node: string;
  number: number;
  who: string;
  from: string | null;
  action: string;
  subject: string;
  detail: string;
  /** If set, the row marks a gap of this many entries. */
  missing?: number;
}
export interface Blob {
  hash: string;
  size: number;
  platforms?: string[];
  no_program?: string;
}
export interface Happening {
  id: string;
  timestamp: string;
  type: string;
  subject: string;
  message: string;
  node?: string;
  service?: string;
  run?: string;
  state?: string;
  exit_code?: number;
}
export interface LogLine {
  timestamp: string;
  app_name: string;
  instance_id: string;
  node_id: string;
  run_id: string;
  stream: string;
  seq: number;
  message: string;
  cut?: boolean;
}
export interface Span {
  text: string;
  color?: string;
  background?: string;
  style?: string;
}
export interface Screen {
  columns: number;
  rows: number;
  changed: Record<string, Span[]>;
  left?: Span[][];
  cursor: [number, number] | null;
  application_keys: boolean;
  bracketed_paste: boolean;
}

export interface SettingValue {
  value: string | null;
  changed_at: string;
  changed_by: string | null;
}

export interface Setting {
  name: string;
  purpose: string;
  expected: string;
  is_per_node: boolean;
  is_secret: boolean;
  default: string | null;
  start_option: string | null;
  cluster: SettingValue | null;
  nodes: Record<string, SettingValue>;
}

export interface NotificationTarget {
  name: string;
  format: string;
  origin: string;
  kinds: string[];
  names: string[];
  every_seconds: number | null;
  queued: number;
  delivered_at: string | null;
  error: string | null;
}

export interface HostUsage {
  cpu_percent: number | null;
  memory_used_bytes: number;
  memory_bytes: number;
  disk_used_bytes: number | null;
  disk_bytes: number | null;
  load: number[];
  past?: { timestamp: string; cpu_percent: number; memory_used_bytes: number; load: number }[];
}

export interface Host {
  node: string;
  usage: HostUsage | null;
  error: string | null;
}

export interface DepartedNode {
  name: string;
  key: string;
  status: string;
  since: string;
  removed_by: string | null;
}
