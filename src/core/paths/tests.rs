use super::*;
use crate::traffic::{Backend, LocalPorts, Place, ServiceAddress, Table, Upstream};

const SECONDS: usize = CHECK_INTERVAL.as_secs() as usize;

fn web() -> ServiceName {
    "web".parse().unwrap()
}

fn far() -> NodeName {
    "far".parse().unwrap()
}

fn table(places: &[Place]) -> Table {
    let port = Port::Named("http".into());
    let backend = |(index, place): (u8, &Place)| Backend {
        is_starting: false,
        instance: InstanceId { service: web(), index: index.into() },
        run: RunId([index; 16]),
        place: place.clone(),
        is_draining: false,
    };
    let backends = (0..).zip(places).map(backend).collect();
    Table {
        services: [(
            web(),
            Upstream { backends, hold_seconds: 10, checked: Some(vec![port.clone()]), is_overdue: false },
        )]
        .into(),
        addresses: [([127, 0, 0, 2].into(), ServiceAddress { service: web(), port })].into(),
        ..Table::default()
    }
}

fn local() -> Place {
    Place::Local(LocalPorts { named: [("http".into(), ([127, 0, 0, 1], 80).into())].into(), ..LocalPorts::default() })
}

/// For each check, whether the route fails after these numbers of successes and failures.
fn verdicts(symptom: Symptom, checks: impl IntoIterator<Item = (u64, u64)>) -> Vec<bool> {
    let (mut watch, table) = (PathWatch::default(), table(&[local()]));
    let route = RouteKey { service: web(), host: "a.test".into(), path: "/".into() };
    let verdict = |(succeeded, failed)| {
        let outcomes = Outcomes { succeeded, failed: (failed > 0).then_some((symptom, failed)).into_iter().collect() };
        watch.add(&table, Check { requests: [(route.clone(), outcomes)].into(), ..Check::default() }, |_, _| true);
        watch.paths(&table, |_| true).failing.get(&route) == Some(&symptom)
    };
    checks.into_iter().map(verdict).collect()
}

fn first_second(verdicts: &[bool]) -> Option<usize> {
    verdicts.iter().position(|fails| *fails).map(|checks| checks * SECONDS)
}

#[test]
fn a_lasting_high_share_of_errors_is_reported_until_the_route_recovers() {
    for during in [(0, 1_000), (200, 100), (0, 1)] {
        let found = verdicts(Symptom::ServerError, [[during; 30], [(50, 0); 30]].concat());
        assert_eq!(first_second(&found), Some(10), "{during:?}");
        assert!(found[5..30].iter().all(|fails| *fails) && !found[35..].contains(&true), "{during:?}");
    }
}

#[test]
fn an_outage_with_one_visitor_in_ten_seconds_is_reported_and_expires() {
    let visits = (0..60).map(|check| (0, u64::from(check % 5 == 0 && check < 30)));
    let found = verdicts(Symptom::Proxy(FailureCause::BadResponse), visits);
    assert_eq!((first_second(&found), found[59]), (Some(20), false));
}

#[test]
fn bursts_and_a_low_share_of_errors_are_no_problem() {
    let bursts = (0..100).map(|check| if check % 10 < 4 { (0, 500) } else { (500, 0) });
    assert_eq!(first_second(&verdicts(Symptom::ServerError, bursts)), None);
    assert_eq!(first_second(&verdicts(Symptom::ServerError, [(85, 15); 100])), None);
}

#[test]
fn abandoned_requests_count_only_while_none_succeeds() {
    assert_eq!(first_second(&verdicts(Symptom::Abandoned, [(1, 50); 100])), None);
    assert_eq!(first_second(&verdicts(Symptom::Abandoned, [[(100, 1); 10], [(0, 1); 10]].concat())), Some(30));
}

#[test]
fn a_peer_is_reached_at_once_and_unreached_after_ten_seconds() {
    let (mut watch, table) = (PathWatch::default(), table(&[Place::Remote(far())]));
    assert_eq!(watch.paths(&table, |_| false), Paths::default());
    let reached = Paths { reached: [far()].into(), ..Paths::default() };
    assert_eq!(watch.paths(&table, |_| true), reached);
    for second in (0..=20).step_by(SECONDS) {
        watch.add(&table, Check { silent: [(far(), second.to_string())].into(), ..Check::default() }, |_, _| false);
        let broken = Paths { unreached: [(far(), "10".into())].into(), stranded: [web()].into(), ..Paths::default() };
        assert_eq!(watch.paths(&table, |_| false), if second < 10 { reached.clone() } else { broken });
    }
    watch.add(&table, Check::default(), |_, _| true);
    assert_eq!(watch.paths(&table, |_| true), reached);
}

#[test]
fn a_closed_port_strands_a_service_only_without_another_instance() {
    for (places, is_stranded) in [(vec![local()], true), (vec![local(), Place::Remote(far())], false)] {
        let (mut watch, table) = (PathWatch::default(), table(&places));
        let closed: BTreeMap<RunPort, String> =
            checked_ports(&table).map(|(port, _)| (port, "refused".into())).collect();
        for _ in 0..6 {
            watch.add(&table, Check { closed: closed.clone(), ..Check::default() }, |_, _| true);
        }
        let paths = watch.paths(&table, |_| true);
        assert_eq!((paths.closed.len(), paths.stranded.contains(&web())), (1, is_stranded));
    }
}

#[test]
fn a_service_is_vacant_only_after_its_first_start() {
    let mut overdue = table(&[]);
    overdue.services.values_mut().for_each(|upstream| upstream.is_overdue = true);
    let mut stopped = table(&[]);
    stopped.services.values_mut().for_each(|upstream| upstream.checked = None);
    let mut watch = PathWatch::default();
    let (empty, running) = (table(&[]), table(&[local()]));
    for (table, is_vacant) in
        [(&empty, false), (&running, false), (&empty, true), (&stopped, false), (&empty, false), (&overdue, true)]
    {
        (0..11).for_each(|_| watch.add(table, Check::default(), |_, _| true));
        assert_eq!(watch.paths(table, |_| true).vacant.contains(&web()), is_vacant);
    }
}
