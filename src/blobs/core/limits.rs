//! Disk and bandwidth limits for blobs, and their text syntax. Pure.

/// Maximum blob size in bytes. A larger binary is a mistake, such as a disk image.
pub const BLOB_LEN_MAX: u64 = 8 << 30;

/// Default rate for replacing lost copies, in bytes per second: a twelfth of a gigabit link.
pub const REPAIR_DEFAULT: u64 = 10 << 20;

/// Minimum rate in bytes per second. Below it, members that share the rate would consider the node stalled.
const RATE_MIN: u64 = 64 << 10;

/// Minimum store limit, in bytes.
const STORE_MIN: u64 = 1 << 20;

/// A limit set by a user.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Limit {
    /// Unlimited.
    #[n(0)]
    Off,
    /// Bytes, or bytes per second.
    #[n(1)]
    At(#[n(0)] u64),
}

/// The limits of one node. `None` means not set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Limits {
    /// Total size of blobs and executables.
    #[n(0)]
    pub store: Option<Limit>,
    /// Total rate at which the node sends blobs to members.
    #[n(1)]
    pub upload: Option<Limit>,
    /// Rate at which the node fetches copies that nothing is waiting for.
    #[n(2)]
    pub repair: Option<Limit>,
}

impl Limits {
    /// Returns these limits, falling back to `others` for those that are not set.
    #[must_use]
    pub fn or(self, others: Self) -> Self {
        Self {
            store: self.store.or(others.store),
            upload: self.upload.or(others.upload),
            repair: self.repair.or(others.repair),
        }
    }

    /// The size limit in effect.
    pub fn store_max(&self) -> Option<u64> {
        self.store?.bytes()
    }

    /// The upload rate in effect.
    pub fn upload_rate(&self) -> Option<u64> {
        self.upload?.bytes()
    }

    /// The repair rate in effect.
    pub fn repair_rate(&self) -> Option<u64> {
        self.repair.unwrap_or(Limit::At(REPAIR_DEFAULT)).bytes()
    }
}

impl Limit {
    /// Parses a size such as `20GiB`.
    pub fn size(text: &str) -> Result<Self, String> {
        let limit = Self::parse(text, |unit| bytes_of(&unit.to_ascii_lowercase()));
        let limit = limit.ok_or_else(|| format!("invalid size `{text}`: expected a size such as `20GiB`, or `off`"))?;
        limit.at_least(STORE_MIN).ok_or_else(|| format!("`{text}` is too small: the minimum is `1MiB`"))
    }

    /// Parses a rate such as `10MiB/s` or `100Mbit/s`.
    pub fn rate(text: &str) -> Result<Self, String> {
        let limit = Self::parse(text, bytes_a_second_of).ok_or_else(|| {
            format!("invalid rate `{text}`: expected a rate such as `10MiB/s` or `100Mbit/s`, or `off`")
        })?;
        limit.at_least(RATE_MIN).ok_or_else(|| format!("`{text}` is too slow: the minimum is `64KiB/s`"))
    }

    fn parse(text: &str, factor_of: impl Fn(&str) -> Option<f64>) -> Option<Self> {
        let text = text.trim();
        if ["off", "none", "unlimited", "0"].iter().any(|word| text.eq_ignore_ascii_case(word)) {
            return Some(Self::Off);
        }
        let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
        let bytes = number.parse::<f64>().ok()? * factor_of(unit.trim_start())?;
        (bytes < u64::MAX as f64).then_some(Self::At(bytes as u64))
    }

    fn at_least(self, least: u64) -> Option<Self> {
        self.bytes().is_none_or(|bytes| bytes >= least).then_some(self)
    }

    fn bytes(self) -> Option<u64> {
        match self {
            Self::Off => None,
            Self::At(bytes) => Some(bytes),
        }
    }
}

/// `gb` is decimal; `g`, `gi` and `gib` are binary.
fn bytes_of(unit: &str) -> Option<f64> {
    if matches!(unit, "" | "b") {
        return Some(1.0);
    }
    let (power, rest) =
        (1..).zip("kmgt".chars()).find_map(|(power, prefix)| Some((power, unit.strip_prefix(prefix)?)))?;
    match rest {
        "b" => Some(1000_f64.powi(power)),
        "" | "i" | "ib" => Some(1024_f64.powi(power)),
        _ => None,
    }
}

/// `Mbit/s`, `Mbps` and `Mb/s` count bits; `MB/s` and `MBps` count bytes.
fn bytes_a_second_of(unit: &str) -> Option<f64> {
    let lower = unit.to_ascii_lowercase();
    let amount = ["/s", "/sec", "ps"].iter().find_map(|second| lower.strip_suffix(second)).unwrap_or(&lower);
    let has_small_b = unit.ends_with("bps") || ["Kb", "Mb", "Gb"].iter().any(|bits| unit.starts_with(bits));
    match amount.strip_suffix("bits").or(amount.strip_suffix("bit")) {
        Some(prefix) => Some(bytes_of(&format!("{prefix}b"))? / 8.0),
        None if has_small_b => Some(bytes_of(amount)? / 8.0),
        None => bytes_of(amount),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_rates_are_read_as_people_write_them() {
        for text in ["1.5GiB", "1.5 gib", "1536M", "1536Mi", " 1610612736 "] {
            assert_eq!(Limit::size(text), Ok(Limit::At(3 << 29)), "{text}");
        }
        for text in ["80Mbit/s", "80mbit", "80 Mbps", "80Mb/s", "10MB/s", "10mb/s", "10MBps", "10MB", "0.08Gbit/sec"] {
            assert_eq!(Limit::rate(text), Ok(Limit::At(10_000_000)), "{text}");
        }
        assert_eq!((Limit::size("OFF"), Limit::rate("0")), (Ok(Limit::Off), Ok(Limit::Off)));
    }

    #[test]
    fn a_wrong_limit_is_refused_with_an_example() {
        for text in ["", "-1G", "1,5G", "80%", "1GiB/s", "G", "99999999999T", "5é"] {
            assert!(Limit::size(text).unwrap_err().contains("`20GiB`"), "{text}");
        }
        assert!(Limit::size("20").unwrap_err().contains("too small"));
        assert!(Limit::rate("100").unwrap_err().contains("too slow"));
    }
}
