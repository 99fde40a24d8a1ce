//! Conversions of units and crontabs. Every result is parsed as a specification.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::app::App;
use crate::{EnvFiles, object};

fn read(path: &str) -> Result<String, String> {
    if path == "/etc/shop.env" { Ok("MODE=file\n".to_owned()) } else { Err("no such file".to_owned()) }
}

/// The fields and the notes of a unit.
fn unit(service: &str, timer: Option<&str>) -> Result<(Value, String), String> {
    let units = Units { file_name: "shop@eu.service", service, timer };
    let Converted { yaml, notes } = systemd(units, "shop", &EnvFiles::new(&read))?;
    ServiceSpec::parse_with(&yaml, &mut EnvFiles::new(&read)).unwrap_or_else(|found| panic!("{found}\n{yaml}"));
    Ok((object(&yaml).unwrap().into(), notes.join("\n")))
}

/// The fields and the notes of a crontab.
fn table(text: &str, form: Option<CrontabForm>) -> Result<(Value, String), String> {
    let Converted { yaml, notes } = crontab(text, "tasks", form)?;
    let fields = Value::from(object(&yaml).unwrap());
    let parsed =
        if fields["services"].is_object() { App::parse(&yaml).map(drop) } else { ServiceSpec::parse(&yaml).map(drop) };
    parsed.unwrap_or_else(|found| panic!("{found}\n{yaml}"));
    Ok((fields, notes.join("\n")))
}

#[test]
fn a_service_unit_becomes_a_service() {
    let text = "[Unit]\r\nDescription=Shop for %i\r\nAfter=network.target\r\n\r\n[Service]\r\nType=notify\r\n\
                User=shop\nGroup=www-data\nUMask=27\nWorkingDirectory=-/srv/shop\n\
                Environment=\"TITLE=my shop\" MODE=unit\nEnvironmentFile=-/etc/shop.env\n\
                ExecStart=/old\nExecStart=\nExecStart=/srv/shop/run \\\n# a comment\n  --title 'a \"b\"' 100%%\n\
                Restart=on-failure\nKillSignal=SIGINT\nTimeoutStopSec=1min 30s\nWatchdogSec=20\nLimitNOFILE=4096:8192\n\
                MemoryMax=1.5G\nCPUQuota=150%\nAmbientCapabilities=CAP_NET_BIND_SERVICE\n\n\
                [Install]\nWantedBy=multi-user.target\n";
    let wanted = json!({
        "name": "shop", "tag": "v1", "description": "Shop for eu", "command": "/srv/shop/run",
        "args": ["--title", "a \"b\"", "100%"], "env": {"TITLE": "my shop"}, "envFile": ["/etc/shop.env"],
        "workingDirectory": "/srv/shop", "user": "shop", "group": "www-data", "umask": "0027",
        "capabilities": ["CAP_NET_BIND_SERVICE"], "memoryMaxMB": 1536, "cpuCores": 1.5, "openFilesMax": 4096,
        "restart": "on-failure", "health": {"notify": {"watchdogSeconds": 20}, "startSeconds": 90},
        "stopSignal": "SIGINT", "stopGraceSeconds": 90,
    });
    assert_eq!(unit(text, None), Ok((wanted, String::new())));
}

#[test]
fn variables_and_sequences_of_commands_become_scripts() {
    let text = "[Service]\nExecStartPre=-/bin/rm old\nExecStartPre=/bin/mkdir 'a b' ; /bin/true\n\
                ExecStart=/srv/run $OPTIONS --port=${PORT} $$HOME ''\nExecReload=kill -HUP $MAINPID\n";
    let (fields, notes) = unit(text, None).unwrap();
    assert!(notes.contains("`reach: signals`"), "{notes}");
    assert_eq!(fields["args"], json!(["-c", r#"exec /srv/run $OPTIONS '--port='"${PORT}" '$HOME' ''"#]));
    assert_eq!(fields["preStart"][2], "{ /bin/rm old || true; } && /bin/mkdir 'a b' && /bin/true");
    assert_eq!(fields["reload"][2], "kill -HUP $MAINPID");
    assert_eq!(fields["reach"], "signals");
    assert_eq!(fields["restart"], "never");
    let (fields, _) = unit("[Service]\nExecStart=@sleep name 5$$", None).unwrap();
    assert_eq!((&fields["command"], &fields["args"]), (&json!("/usr/bin/env"), &json!(["sleep", "5$"])));
}

#[test]
fn what_does_not_map_is_listed_without_the_values_of_variables() {
    let text = "[Service]\nType=forking\nExecStart=%h/run\nProtectHome=yes\nProtectSystem=full\nNice=5\n\
                KillSignal=SIGRTMIN+3\nEnvironmentFile=/etc/gone\nEnvironment=DB_PASSWORD=hunter2 NARUN_NODE_ID=x\n";
    let (fields, notes) = unit(text, None).unwrap();
    for wanted in [
        "`Type=forking`: change the arguments",
        "`ExecStart=` (line 3): replace `%h`",
        "`ProtectHome=` (line 4), `ProtectSystem=` (line 5): the program runs without this restriction",
        "`Nice=` (line 6): no counterpart",
        "`stopSignal` is left out: unsupported stop signal",
        "`/etc/gone`: cannot read the file",
        "`Environment=` (line 9): a value looks like a password",
    ] {
        assert!(notes.contains(wanted), "{wanted}\n{notes}");
    }
    assert!(!notes.contains("hunter2") && fields["envFile"].is_null(), "{notes}");
    assert!(unit("[Socket]\nListenStream=80\n", None).unwrap_err().contains("`ExecStart=`"));
}

#[test]
fn a_unit_with_a_timer_becomes_a_schedule() {
    let service = "[Service]\nType=oneshot\nExecStart=/srv/dump\nTimeoutStartSec=1h\n";
    let with = |lines: &str| unit(service, Some(&format!("[Unit]\nDescription=Timer\n[Timer]\n{lines}")));
    let wanted = json!({
        "name": "shop", "tag": "v1", "command": "/srv/dump", "cronSchedule": "30 2 * * MON-FRI",
        "timezone": "Europe/Berlin", "jobTimeoutSeconds": 3600,
    });
    assert_eq!(with("OnCalendar=Mon..Fri 02:30 Europe/Berlin\nPersistent=true"), Ok((wanted, String::new())));
    for (line, schedule) in [
        ("OnCalendar=weekly", "0 0 * * MON"),
        ("OnCalendar=*-*-* 6,18:00", "0 6,18 * * *"),
        ("OnCalendar=*:0/15", "0-59/15 * * * *"),
        ("OnCalendar=*-*-* 08..17:00:30", "30 0 8-17 * * *"),
        ("OnCalendar=Sat,Sunday", "0 0 * * SAT,SUN"),
        ("OnCalendar=*-1/3-01", "0 0 1 1-12/3 *"),
        ("OnBootSec=1min\nOnUnitActiveSec=90min", "@every 1h30m"),
    ] {
        let (fields, _) = with(line).unwrap();
        assert_eq!((&fields["cronSchedule"], &fields["catchUp"]), (&json!(schedule), &json!("none")), "{line}");
    }
    // In a cron expression, a day and a weekday would be alternatives.
    for line in ["OnCalendar=Mon *-*-1..7 03:00", "OnCalendar=2030-01-01", "OnBootSec=5min"] {
        assert!(with(line).unwrap_err().contains("the timer has no"), "{line}");
    }
    assert_eq!(activated_unit("[Timer]\nOnCalendar=daily", "dump").as_deref(), Some("dump.service"));
    assert_eq!(activated_unit("[Timer]\nUnit=other.service", "dump").as_deref(), Some("other.service"));
    assert_eq!(activated_unit(service, "dump"), None);
}

#[test]
fn one_entry_becomes_a_schedule() {
    let (fields, _) =
        table("# nightly\nTITLE = \"my shop\"\n0  2 * * *\t/opt/dump >x-$(date +\\%F)\r\n", None).unwrap();
    let wanted = json!({
        "name": "tasks", "tag": "v1", "command": "/bin/sh", "args": ["-c", "/opt/dump >x-$(date +%F)"],
        "env": {"TITLE": "my shop"}, "cronSchedule": "0 2 * * *",
    });
    assert_eq!(fields, wanted);
    let (fields, _) = table("@daily mail joe%Hello,%it's time", None).unwrap();
    assert_eq!(fields["args"][1], "printf '%s\\n' Hello, 'it'\\''s time' | {\nmail joe\n}");
}

#[test]
fn several_entries_become_an_app() {
    let text = "MAILTO=ops\n*/5 * * * * root cd /srv && flock -n /run/x.lock ./tidy.sh\nSHELL=/bin/bash\n\
                CRON_TZ=Europe/Berlin\n@reboot root /srv/shop\n61 * * * * root x\n0 3 * * 7 app /opt/tidy\n";
    let (fields, notes) = table(text, None).unwrap();
    let first = json!({
        "command": "/bin/sh", "args": ["-c", "cd /srv && flock -n /run/x.lock ./tidy.sh"], "user": "root",
        "cronSchedule": "*/5 * * * *", "source": "none",
    });
    let second = json!({
        "command": "/bin/bash", "args": ["-c", "/opt/tidy"], "user": "app", "cronSchedule": "0 3 * * 7",
        "timezone": "Europe/Berlin", "source": "none",
    });
    assert_eq!(fields, json!({"name": "tasks", "services": {"tidy": first, "tidy_2": second}}));
    for wanted in ["line 1: `MAILTO`", "line 5: the entry is left out", "line 6: the entry is left out"] {
        assert!(notes.contains(wanted), "{wanted}\n{notes}");
    }
}

#[test]
fn entries_are_named_after_their_programs() {
    let text =
        "@daily if [ -x /opt/a ]; then /opt/Sync_Mail; fi\n@daily A=b nice -n 5 php /srv/cron.php >/dev/null 2>&1";
    let (fields, _) = table(text, None).unwrap();
    assert_eq!(fields["services"].as_object().unwrap().keys().collect::<Vec<_>>(), ["sync-mail", "cron"]);
}

#[test]
fn an_ambiguous_sixth_field_is_reported() {
    let (fields, notes) = table("0 3 * * * app /opt/tidy", None).unwrap();
    assert!(fields["user"].is_null() && notes.contains("`--system`"), "{notes}");
    let (fields, notes) = table("0 3 * * * app /opt/tidy", Some(CrontabForm::System)).unwrap();
    assert!(fields["user"] == "app" && !notes.contains("`--system`"), "{notes}");
    assert!(table("@reboot /srv/shop", None).unwrap_err().contains("`@reboot` is not supported"));
}

proptest! {
    /// `unit` and `table` assert that a result is valid.
    #[test]
    fn any_result_is_a_valid_specification(
        lines in prop::collection::vec((prop::sample::select(KEYS.to_vec()), VALUE), 0..6),
        command in VALUE,
    ) {
        let lines: String = lines.iter().map(|(key, value)| format!("{key}={value}\n")).collect();
        let service = format!("[Service]\nExecStart=/bin/true\n{lines}");
        let _ = unit(&service, None);
        let _ = unit(&service, Some(&format!("[Timer]\nOnCalendar={command}\n")));
        let _ = table(&format!("{lines}@daily {command}\n1 2 * * * {command}\n{command}"), None);
    }
}

const VALUE: &str = "[a0-9é /:;=%${}'\"\\\\@*.,-]{0,12}";

const KEYS: [&str; 12] = [
    "ExecStart",
    "ExecStartPre",
    "ExecReload",
    "Environment",
    "User",
    "Group",
    "UMask",
    "WorkingDirectory",
    "TimeoutSec",
    "MemoryMax",
    "CPUQuota",
    "CRON_TZ",
];
