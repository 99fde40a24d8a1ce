//! Maps informal time zone names to zones of the database. Pure.
//!
//! The result is only a suggestion, because an abbreviation names an offset, and often several places.

use super::Zone;

/// Maximum length of a name that is compared with the known zones. The longest known name has 32 bytes.
const MEANT_LEN_MAX: usize = 64;

/// Maximum length of an abbreviation. Abbreviations are not matched fuzzily: two that differ in one letter are hours
/// apart.
const ABBREVIATION_LEN_MAX: usize = 5;

/// Abbreviations, cities without their own zone, and Windows zone names, each with the zone that it usually means.
pub(super) const MEANT: [(&str, &str); 85] = [
    ("Z", "UTC"),
    ("PT", "America/Los_Angeles"),
    ("PST", "America/Los_Angeles"),
    ("PDT", "America/Los_Angeles"),
    ("MT", "America/Denver"),
    ("MDT", "America/Denver"),
    ("CT", "America/Chicago"),
    ("CST", "America/Chicago"),
    ("CDT", "America/Chicago"),
    ("ET", "America/New_York"),
    ("EDT", "America/New_York"),
    ("AKST", "America/Anchorage"),
    ("AKDT", "America/Anchorage"),
    ("AST", "America/Halifax"),
    ("ADT", "America/Halifax"),
    ("NST", "America/St_Johns"),
    ("NDT", "America/St_Johns"),
    ("BRT", "America/Sao_Paulo"),
    ("ART", "America/Argentina/Buenos_Aires"),
    ("CLT", "America/Santiago"),
    ("COT", "America/Bogota"),
    ("PET", "America/Lima"),
    ("BST", "Europe/London"),
    ("IST", "Asia/Kolkata"),
    ("WEST", "Europe/Lisbon"),
    ("CEST", "Europe/Berlin"),
    ("MEZ", "Europe/Berlin"),
    ("MESZ", "Europe/Berlin"),
    ("EEST", "Europe/Helsinki"),
    ("MSK", "Europe/Moscow"),
    ("TRT", "Europe/Istanbul"),
    ("WAT", "Africa/Lagos"),
    ("CAT", "Africa/Maputo"),
    ("EAT", "Africa/Nairobi"),
    ("SAST", "Africa/Johannesburg"),
    ("GST", "Asia/Dubai"),
    ("PKT", "Asia/Karachi"),
    ("NPT", "Asia/Kathmandu"),
    ("ICT", "Asia/Bangkok"),
    ("WIB", "Asia/Jakarta"),
    ("SGT", "Asia/Singapore"),
    ("HKT", "Asia/Hong_Kong"),
    ("PHT", "Asia/Manila"),
    ("JST", "Asia/Tokyo"),
    ("KST", "Asia/Seoul"),
    ("AWST", "Australia/Perth"),
    ("ACST", "Australia/Adelaide"),
    ("ACDT", "Australia/Adelaide"),
    ("AET", "Australia/Sydney"),
    ("AEST", "Australia/Sydney"),
    ("AEDT", "Australia/Sydney"),
    ("NZST", "Pacific/Auckland"),
    ("NZDT", "Pacific/Auckland"),
    ("Atlanta", "America/New_York"),
    ("Boston", "America/New_York"),
    ("Miami", "America/New_York"),
    ("Washington", "America/New_York"),
    ("Dallas", "America/Chicago"),
    ("Houston", "America/Chicago"),
    ("San_Francisco", "America/Los_Angeles"),
    ("Seattle", "America/Los_Angeles"),
    ("Montreal", "America/Toronto"),
    ("Rio_de_Janeiro", "America/Sao_Paulo"),
    ("Barcelona", "Europe/Madrid"),
    ("Frankfurt", "Europe/Berlin"),
    ("Hamburg", "Europe/Berlin"),
    ("Munich", "Europe/Berlin"),
    ("Geneva", "Europe/Zurich"),
    ("Milan", "Europe/Rome"),
    ("Saint_Petersburg", "Europe/Moscow"),
    ("Beijing", "Asia/Shanghai"),
    ("Shenzhen", "Asia/Shanghai"),
    ("Bangalore", "Asia/Kolkata"),
    ("Delhi", "Asia/Kolkata"),
    ("Mumbai", "Asia/Kolkata"),
    ("Osaka", "Asia/Tokyo"),
    ("Canberra", "Australia/Sydney"),
    ("Pacific_Standard_Time", "America/Los_Angeles"),
    ("Mountain_Standard_Time", "America/Denver"),
    ("Central_Standard_Time", "America/Chicago"),
    ("Eastern_Standard_Time", "America/New_York"),
    ("GMT_Standard_Time", "Europe/London"),
    ("W._Europe_Standard_Time", "Europe/Berlin"),
    ("Romance_Standard_Time", "Europe/Paris"),
    ("Tokyo_Standard_Time", "Asia/Tokyo"),
];

/// The zone that `text` most likely means, if there is one.
pub(super) fn meant(text: &str) -> Option<&'static str> {
    let text = text.trim();
    if text.is_empty() || text.len() > MEANT_LEN_MAX {
        return None;
    }
    if let Some(offset) = offset(text) {
        return zone(&offset?);
    }
    let place = plain(text.rsplit('/').next().unwrap_or(text));
    if let Some((_, name)) = MEANT.into_iter().find(|(known, _)| plain(known) == place) {
        return zone(name);
    }
    let is_abbreviation = text.len() <= ABBREVIATION_LEN_MAX && text.bytes().all(|byte| byte.is_ascii_uppercase());
    if is_abbreviation { None } else { nearest(text) }
}

fn zone(name: &str) -> Option<&'static str> {
    Zone::parse(name).ok().map(Zone::name)
}

fn plain(text: &str) -> String {
    text.to_lowercase().replace([' ', '-'], "_")
}

/// The zone for a UTC offset such as `GMT+2` or `+02:00`, or `Some(None)` if the offset is not in whole hours. The
/// database names these zones with the opposite sign.
fn offset(text: &str) -> Option<Option<String>> {
    let upper = text.to_ascii_uppercase();
    let rest = upper.strip_prefix("UTC").or_else(|| upper.strip_prefix("GMT")).unwrap_or(&upper).trim_start();
    let (sign, rest) = match rest.strip_prefix('+') {
        Some(rest) => ('-', rest),
        None => ('+', rest.strip_prefix(['-', '\u{2212}'])?),
    };
    let (hours, minutes) = match rest.split_once(':') {
        Some(parts) => parts,
        None if rest.len() == 4 => rest.split_at_checked(2)?,
        None => (rest, "00"),
    };
    let hours: u32 = hours.parse().ok()?;
    minutes.parse::<u32>().ok()?;
    Some(match (hours, minutes) {
        (0, "00") => Some("UTC".to_owned()),
        (_, "00") => Some(format!("Etc/GMT{sign}{hours}")),
        _ => None,
    })
}

/// The zone whose name, or last name component, is closest to `text`, if any is close.
fn nearest(text: &str) -> Option<&'static str> {
    let meant = plain(text);
    let distance = |zone: &str| {
        let name = plain(zone);
        let place = name.rsplit('/').next().unwrap_or(&name);
        strsim::osa_distance(&name, &meant).min(strsim::osa_distance(place, &meant))
    };
    // On a tie, prefer the shorter name: `Iran` and `Asia/Tehran` are both fine, but `Zulu` is no better than `UTC`.
    let best = Zone::names().min_by_key(|zone| (distance(zone), zone.len()))?;
    // Allow one typo per four letters.
    (distance(best) <= meant.len() / 4).then_some(best)
}
