"""narun's promises, judged by what the clients and the app's programs have seen."""

CHECKS = {
    "progress": "without a fault, a valid command succeeds",
    "deadline": "a command ends within its timeout",
    "effect": "a command that succeeded has had its effect",
    "version": "all parts run the code, secret and variable that the commands have reported",
    "migrations": "a new release migrates once, and nothing else runs a migration",
    "requests": "a planned operation on a stateless part, or a survivable fault, fails no request",
    "restarts": "a planned operation on a stateless part does not restart the database",
    "outages": "if requests fail for 30 s, `status` has a problem",
    "ingress": "an ingress node that starts, stops or has a fault serves requests, or lets clients go elsewhere",
    "recovery": "once the faults are healed, the cluster is whole and serves all requests",
    "problems": "a lost node is a problem, and no problem outlives its cause",
    "processes": "no node exits or panics by itself",
    "rows": "no acknowledged row is missing, outside an interval that narun has reported as lost",
    "slots": "no slot runs twice, and each has a run or a record",
    "backups": "snapshots continue, and a listed one can be restored with the rows of its time or is a problem",
    "targets": "while one bucket fails, the other destinations get snapshots",
    "rebuild": "a rebuild restores the cluster's configuration, or names the omissions",
    "secrets": "no file on a host and no notification contains a secret in plain text",
}
