//! Real S3 servers behind a proxy that gives one wrong response, at each request of a snapshot and a pruning in turn.

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use narun_core::time::Wall;
use narun_crdt::target::Location;
use narun_snapshots::bucket::Credentials;
use narun_snapshots::{Bucket, Error, Key, Series, Writer};

use crate::buckets::{ACCESS_KEY, ADDRESS, SECRET_KEY, Server, URL, noise};
use crate::cluster::eventually;

/// With `all`, every request gets every wrong response. Otherwise each gets one of them.
const FAULTS_VARIABLE: &str = "NARUN_BUCKET_FAULTS";

const KEPT: usize = 2;

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The server does not get the request.
    Instead(u16, &'static str),
    /// The server carries the request out, and the client sees a failure.
    Afterwards(u16),
    Disconnect,
    HalfBody,
    /// A listing lacks its first entry, or all of them.
    Omits {
        all: bool,
    },
}

const FAULTS: [Fault; 10] = [
    Fault::Instead(404, "404 page not found"),
    Fault::Instead(404, "<Error><Code>NoSuchKey</Code></Error>"),
    Fault::Instead(200, "<Error><Code>InternalError</Code></Error>"),
    Fault::Instead(200, ""),
    Fault::Instead(503, "<Error><Code>SlowDown</Code></Error>"),
    Fault::Afterwards(500),
    Fault::Disconnect,
    Fault::HalfBody,
    Fault::Omits { all: false },
    Fault::Omits { all: true },
];

/// The fault, and how many requests pass before it.
type Pending = Arc<Mutex<Option<(usize, Fault)>>>;

/// Serves one request.
fn relay(mut client: TcpStream, pending: &Pending) -> io::Result<()> {
    let (mut reader, mut head) = (BufReader::new(client.try_clone()?), String::new());
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Ok(());
        }
    }
    let length = head.lines().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    let fault = {
        let mut pending = pending.lock().unwrap();
        let due = pending.take_if(|(before, _)| *before == 0);
        pending.iter_mut().for_each(|(before, _)| *before -= 1);
        due.map(|(_, fault)| fault)
    };
    let forward = || {
        // In this version, the response has no chunks and ends with the connection.
        let (mut server, mut response) = (TcpStream::connect(ADDRESS)?, Vec::new());
        server.write_all(&[head.replacen("HTTP/1.1", "HTTP/1.0", 1).as_bytes(), &body].concat())?;
        server.read_to_end(&mut response)?;
        let end = memchr::memmem::find(&response, b"\r\n\r\n").ok_or(io::ErrorKind::InvalidData)?;
        io::Result::Ok((String::from_utf8_lossy(&response[..end]).into_owned(), response[end + 4..].to_vec()))
    };
    let invented = |status: u16, body: &str| (format!("HTTP/1.0 {status} Status\r\netag: 0"), body.as_bytes().to_vec());
    let (head, mut body) = match fault {
        Some(Fault::Instead(status, body)) => invented(status, body),
        Some(Fault::Afterwards(status)) => forward().map(|_| invented(status, ""))?,
        Some(Fault::Disconnect) => return forward().map(drop),
        _ => forward()?,
    };
    let entries = || {
        let first = memchr::memmem::find(&body, b"<Contents>")?;
        let mut ends = memchr::memmem::find_iter(&body, b"</Contents>").map(|at| at + "</Contents>".len());
        let end = if matches!(fault, Some(Fault::Omits { all: true })) { ends.last() } else { ends.next() };
        Some(first..end?)
    };
    match (fault, entries()) {
        (Some(Fault::HalfBody), _) => body.truncate(body.len() / 2),
        (Some(Fault::Omits { .. }), Some(entries)) => drop(body.drain(entries)),
        _ => {}
    }
    let lines = head.lines().filter(|line| !line.to_lowercase().starts_with("content-length"));
    let head = format!("{}\r\ncontent-length: {}\r\n\r\n", lines.collect::<Vec<_>>().join("\r\n"), body.len());
    client.write_all(&[head.as_bytes(), &body].concat())
}

/// One file that all snapshots share, and one of their own.
fn files(number: u64) -> [(&'static str, Vec<u8>); 2] {
    [("shared", noise(0, 3_000)), ("own", noise(number, 3_000))]
}

fn take(series: &Series, key: &Key, number: u64, parent: Option<u64>) -> Result<(), Error> {
    let upload = series.begin(&number.to_string())?;
    let parent = match parent.map(|it| it.to_string()) {
        Some(id) if upload.is_sound(&id)? => Some(series.open(&id)?),
        _ => None,
    };
    let mut writer = Writer::new(upload.clone(), key, parent.as_ref(), Arc::default())?;
    let [(first, shared), (second, own)] = files(number);
    writer.streams(vec![(first, &mut shared.as_slice()), (second, &mut own.as_slice())])?;
    upload.commit(key, &writer.finish()?, Wall(number), Vec::new())
}

fn is_intact(series: &Series, number: u64) -> Result<bool, Error> {
    let snapshot = series.open(&number.to_string())?;
    files(number).iter().try_fold(true, |is_intact, (name, expected)| {
        let mut found = Vec::new();
        snapshot.read_file(name.as_ref(), &mut found).map(|()| is_intact && found == *expected)
    })
}

/// A series whose snapshots are taken and deleted through the proxy, and read without it.
struct Trial {
    through_proxy: Series,
    direct: Series,
    key: Key,
    kept: VecDeque<u64>,
}

impl Trial {
    fn new(buckets: [&Bucket; 2], name: &str) -> Self {
        let [through_proxy, direct] = buckets.map(|bucket| bucket.series(name));
        let mut trial = Self { through_proxy, direct, key: Key::generate(), kept: VecDeque::new() };
        for number in 1..=KEPT as u64 {
            take(&trial.direct, &trial.key, number, trial.kept.back().copied()).unwrap();
            trial.kept.push_back(number);
        }
        trial
    }

    /// Takes a snapshot, and applies the retention. Returns the number of bytes that were freed.
    fn rotate(&mut self) -> Result<u64, Error> {
        let number = KEPT as u64 + 1;
        take(&self.through_proxy, &self.key, number, self.kept.back().copied())?;
        self.kept.push_back(number);
        let oldest = self.kept.pop_front().unwrap();
        self.through_proxy.forget_own(&oldest.to_string(), &self.key.clone().into())?;
        // Without the catalog, only the bucket's own listings protect the snapshots.
        self.through_proxy.prune(BTreeSet::new).map(|pruned| pruned.bytes)
    }
}

fn no_kept_snapshot_is_lost(server: &str) {
    Server::with(server, |_| {
        let (runtime, listener) = (tokio::runtime::Runtime::new().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
        let (_inside, proxy, pending) = (runtime.enter(), listener.local_addr().unwrap(), Pending::default());
        let shared = pending.clone();
        thread::spawn(move || {
            for (client, pending) in listener.incoming().flatten().zip(std::iter::repeat(shared)) {
                thread::spawn(move || relay(client, &pending));
            }
        });
        let location = |address: &str| Location::parse(URL, Some(&format!("http://{address}")), None).unwrap();
        let credentials =
            Credentials { access_key: ACCESS_KEY.to_owned().into(), secret_key: SECRET_KEY.to_owned().into() };
        let create = || Bucket::unlock_or_create(&location(ADDRESS), &credentials, "correct horse").ok();
        let (direct, _) = eventually("the server to be ready", create);
        let through_proxy = Bucket::new(&location(&proxy.to_string()), &credentials, direct.key().clone()).unwrap();
        assert!(Trial::new([&through_proxy, &direct], "plain").rotate().unwrap() > 0);

        let has_all = std::env::var(FAULTS_VARIABLE).is_ok_and(|it| it == "all");
        let (mut injected, mut failed) = (0, 0);
        'requests: for request in 0.. {
            let faults = FAULTS.iter().enumerate().filter(|(at, _)| has_all || *at == request % FAULTS.len());
            for (at, fault) in faults {
                let mut trial = Trial::new([&through_proxy, &direct], &format!("{request}-{at}"));
                *pending.lock().unwrap() = Some((request, *fault));
                failed += usize::from(trial.rotate().is_err());
                if pending.lock().unwrap().take().is_some() {
                    break 'requests;
                }
                injected += 1;
                for number in trial.kept {
                    let found = is_intact(&trial.direct, number);
                    assert!(matches!(found, Ok(true)), "{fault:?} at request {request}, snapshot {number}: {found:?}");
                }
            }
        }
        eprintln!("{injected} wrong responses, of which {failed} have ended in an error");
        assert!(injected > 20 && failed < injected);
    });
}

#[test]
fn minio_loses_no_snapshot_by_one_wrong_response() {
    no_kept_snapshot_is_lost("minio");
}

#[test]
fn rclone_loses_no_snapshot_by_one_wrong_response() {
    no_kept_snapshot_is_lost("rclone");
}
