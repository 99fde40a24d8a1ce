//! Applies the node's upload limit to all outgoing blob transfers together. Shell.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

/// How long a receiver may stall: longer than it would wait for a sender.
pub(crate) const TAKER_STALL_MAX: Duration = Duration::from_secs(30);

/// Under a limit, streams take turns this many times per second, so that even with hundreds of streams none times out.
const TURNS_PER_SECOND: u64 = 64;

/// Maximum unused time that is credited. Timers fire a millisecond or more late.
const CREDIT_MAX: Duration = Duration::from_millis(20);

/// The rate limiter for all outgoing blob data of a node.
#[derive(Debug)]
pub(crate) struct Throttle {
    /// Bytes per second, or 0 for no limit.
    rate: AtomicU64,
    next_turn: Mutex<Instant>,
    sent: AtomicU64,
}

impl Throttle {
    pub(crate) fn new(rate: Option<u64>) -> Self {
        Self { rate: rate.unwrap_or(0).into(), next_turn: Mutex::new(Instant::now()), sent: AtomicU64::new(0) }
    }

    pub(crate) fn set_rate(&self, rate: Option<u64>) {
        self.rate.store(rate.unwrap_or(0), Ordering::Relaxed);
    }

    fn rate(&self) -> Option<u64> {
        Some(self.rate.load(Ordering::Relaxed)).filter(|rate| *rate > 0)
    }

    /// Bytes sent since the node started.
    pub(crate) fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    pub(crate) async fn send(&self, writer: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
        let turn_len = self.rate().map_or(usize::MAX, |rate| rate.div_ceil(TURNS_PER_SECOND) as usize);
        for mut rest in bytes.chunks(turn_len) {
            self.wait_for_turn(rest.len()).await;
            self.sent.fetch_add(rest.len() as u64, Ordering::Relaxed);
            while !rest.is_empty() {
                if timeout(TAKER_STALL_MAX, writer.write_buf(&mut rest)).await?? == 0 {
                    return Err(io::ErrorKind::WriteZero.into());
                }
            }
            timeout(TAKER_STALL_MAX, writer.flush()).await??;
        }
        Ok(())
    }

    /// Waits until the rate allows `len` more bytes.
    pub(crate) async fn wait_for_turn(&self, len: usize) {
        let Some(rate) = self.rate() else { return };
        // The lock is fair, so streams are served in order.
        let mut next_turn = self.next_turn.lock().await;
        let turn = (*next_turn).max(Instant::now() - CREDIT_MAX);
        if turn > Instant::now() {
            sleep_until(turn).await;
        }
        *next_turn = turn + Duration::from_secs_f64(len as f64 / rate as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn streams_share_the_limit_evenly() {
        let (throttle, began) = (Throttle::new(Some(1 << 20)), Instant::now());
        let send = async |len: usize| {
            throttle.send(&mut tokio::io::sink(), &vec![0; len]).await.unwrap();
            began.elapsed().as_secs_f64().round()
        };
        assert_eq!(tokio::join!(send(9 << 20), send(1 << 20)), (10.0, 2.0));
        assert_eq!(throttle.sent(), 10 << 20);
    }
}
