// The types of the API's responses. `npm run types` in `tests/page` generates `openapi.d.ts` from `openapi.json`.

import type { components } from "./openapi";

/** A response has every field that the description lets a request leave out. */
type Complete<T> = T extends object ? { [Key in keyof T]-?: Complete<T[Key]> } : T;

type Requests = components["schemas"];
type Schemas = Complete<Requests>;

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

export type Session = Schemas["Session"];
export type Consequence = Schemas["Consequence"];
export type Problem = Schemas["Problem"];
export type ClusterNode = Schemas["Node"];
export type Status = Schemas["Status"];
export type ImageRef = Requests["ImageRef"];
export type Route = Schemas["Route"];
export type ServiceTraffic = Schemas["ServiceTraffic"];
export type Certificate = Schemas["Certificate"];
export type RevisionFile = Schemas["RevisionFile"] & { change: Schemas["FileChange"] };
export type Revision = Schemas["Revision"];
export type Instance = Schemas["Instance"];
export type Service = Schemas["Service"];
export type Rebalanced = Schemas["Rebalanced"];
export type AppRevision = Schemas["AppRevision"];
export type AppPart = Schemas["AppPart"];
export type AppVariable = Schemas["AppVariable"];
export type App = Schemas["App"];
export type AppRevised = Schemas["AppRevised"];
export type ServiceUsage = Schemas["ServiceUsage"];
export type Finding = Schemas["Finding"];
export type CronRow = Schemas["CronRow"];
export type Cron = Schemas["Cron"];
export type Job = Schemas["Job"];
export type NewJob = Requests["NewJob"];
export type Queue = Schemas["Queue"];
export type WorkflowInput = Schemas["WorkflowInput"];
export type Workflow = Schemas["Workflow"];
export type WorkflowDeployed = Schemas["WorkflowDeployed"];
export type WorkflowStep = Schemas["WorkflowStep"];
export type WorkflowRun = Schemas["WorkflowRun"];
export type SharedFile = Schemas["SharedFile"];
export type Secret = Schemas["Secret"];
export type Snapshot = Schemas["Snapshot"];
export type SnapshotAttempt = Schemas["SnapshotAttempt"];
export type Volume = Schemas["Volume"];
export type Transfer = Schemas["Transfer"];
export type Grant = Pick<Schemas["Token"], "role" | "run_as" | "scope" | "allow">;
export type TokenRule = Schemas["TokenRule"];
export type Token = Schemas["Token"];
export type Ticket = Schemas["Ticket"];
export type AuditEntry = Schemas["Deed"];
export type Blob = Requests["Blob"] & { no_program?: string };
export type Happening = Schemas["Event"];
export type LogLine = Schemas["LogLine"];
export type Span = Requests["Span"];
export type Screen = Extract<Schemas["JobEvent"], { cursor: unknown }>;
export type SettingValue = Schemas["SettingValue"];
export type Setting = Schemas["Setting"];
export type NotificationTarget = Schemas["NotificationTarget"];
export type HostUsage = Schemas["HostUsage"];
export type Host = Schemas["Host"];
export type DepartedNode = Schemas["DepartedNode"];
