//! Uploads and pruning of one series, by holders that stall and die, on a server that is slow and loses requests.

use std::collections::BTreeMap;

use rand::RngExt;

use narun_core::time::Wall;
use narun_snapshots::bucket::lock_rules::{ABANDONED_AFTER, HELD_FOR, RENEW_EVERY, Side, Tenure, inspect};

use crate::random::{self, Stream};
use crate::seeds::seeds;

/// The longest time that a request may take, in seconds, as are all times here.
const REQUEST_MAX: u64 = ABANDONED_AFTER.as_secs() - HELD_FOR.as_secs() - 1;

#[derive(Clone, Copy)]
enum Stage {
    Locking,
    Listing,
    /// The listing at this time has shown no lock of the other side.
    Working(u64),
    /// The request that commits or deletes is on its way.
    Finishing(u64),
}

struct Holder {
    name: String,
    side: Side,
    stage: Stage,
    /// When the present stage ends.
    due: u64,
    tenure: Tenure,
    /// When the next renewal begins, and when it arrives.
    renewal: (u64, u64),
    stalled_until: u64,
}

fn wall(seconds: u64) -> Wall {
    Wall(seconds * 1_000)
}

fn request_time(stream: &mut Stream) -> u64 {
    if stream.random_bool(0.9) { 1 } else { stream.random_range(1..=REQUEST_MAX) }
}

/// The side of each piece of work that took effect, with its start and its end.
fn completed_work(seed: u64, checks_tenure: bool) -> Vec<(Side, u64, u64)> {
    let mut stream = random::stream(seed, "prune locks");
    let (mut locks, mut holders, mut done) = (BTreeMap::<String, i64>::new(), Vec::new(), Vec::new());
    for now in 0..200_000 {
        if stream.random_ratio(1, 400) {
            let side = if stream.random() { Side::Upload } else { Side::Prune };
            let (name, due) = (format!("{now}{}", side.suffix()), now + request_time(&mut stream));
            let (tenure, renewal) =
                (Tenure::since(wall(now)), (due + RENEW_EVERY.as_secs(), due + RENEW_EVERY.as_secs() + 1));
            holders.push(Holder { name, side, stage: Stage::Locking, due, tenure, renewal, stalled_until: 0 });
        }
        holders.retain_mut(|holder| {
            // A request that is on its way arrives even if its sender stalls.
            if let Stage::Finishing(since) = holder.stage {
                done.extend((holder.due <= now).then_some((holder.side, since, now)));
                return holder.due > now;
            }
            if stream.random_ratio(1, 1_000) {
                holder.stalled_until = now + stream.random_range(1..3_000);
            }
            if holder.stalled_until > now {
                return true;
            }
            if holder.renewal.1 <= now {
                if stream.random_bool(0.7) {
                    locks.insert(holder.name.clone(), now.cast_signed());
                    holder.tenure.renew(wall(holder.renewal.0), wall(now));
                }
                let next = now + RENEW_EVERY.as_secs();
                holder.renewal = (next, next + request_time(&mut stream));
            }
            holder.due > now || holder.advance(now, &mut locks, &mut stream, checks_tenure)
        });
    }
    done
}

impl Holder {
    /// Begins the next stage. Returns false if the holder gives up.
    fn advance(
        &mut self,
        now: u64,
        locks: &mut BTreeMap<String, i64>,
        stream: &mut Stream,
        checks_tenure: bool,
    ) -> bool {
        self.due = now + request_time(stream);
        let next = match self.stage {
            Stage::Locking => {
                locks.insert(self.name.clone(), now.cast_signed());
                Some(Stage::Listing)
            }
            Stage::Listing => {
                let (listed, other) =
                    (locks.clone(), if self.side == Side::Upload { Side::Prune } else { Side::Upload });
                let listed: Vec<_> = listed.iter().map(|(name, written)| (name.as_str(), *written)).collect();
                let found = inspect(&self.name, &listed);
                found.iter().flat_map(|found| &found.abandoned).for_each(|name| _ = locks.remove(*name));
                self.due += stream.random_range(0..200);
                found.filter(|found| !found.sides.contains(&other)).map(|_| Stage::Working(now))
            }
            Stage::Working(since) => {
                (self.tenure.is_valid(wall(now)) || !checks_tenure).then_some(Stage::Finishing(since))
            }
            Stage::Finishing(_) => None,
        };
        match next {
            Some(stage) => self.stage = stage,
            None => _ = locks.remove(&self.name),
        }
        next.is_some()
    }
}

fn overlaps(work: &[(Side, u64, u64)]) -> bool {
    work.iter().any(|one| work.iter().any(|other| one.0 != other.0 && one.1 <= other.1 && other.1 <= one.2))
}

#[test]
fn an_upload_that_waits_and_a_pruning_never_overlap() {
    for seed in seeds(5) {
        let work = completed_work(seed, true);
        assert!([Side::Upload, Side::Prune].iter().all(|side| work.iter().any(|one| one.0 == *side)), "seed {seed}");
        assert!(!overlaps(&work), "seed {seed}");
    }
}

#[test]
fn they_overlap_if_a_stalled_holder_continues() {
    assert!((0..5).any(|seed| overlaps(&completed_work(seed, false))));
}
