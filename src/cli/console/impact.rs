//! Shows what an operation would move, stop or lose, before the user confirms it. Wiring, plus pure formatting.

use narun_client::Client;
use narun_client::wire::impact::{Consequence, Impact, ImpactWanted};
use narun_client::wire::states::Fate;

use super::escape::one_line;
use super::failure::Failure;
use super::output::{Output, note};

/// Maximum lines for one kind of consequence that loses and stops nothing. JSON has all of them.
const HARMLESS_LINES_MAX: usize = 5;

/// The impact of an operation. `None` if the node runs a version that cannot tell.
pub(crate) async fn impact(client: &Client, wanted: &ImpactWanted) -> Result<Option<Impact>, Failure> {
    match client.impact(wanted).await {
        Ok(impact) => Ok(Some(impact)),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Prints the impact of an operation as the result of `--dry-run`.
pub(crate) async fn dry_run(client: &Client, wanted: &ImpactWanted, output: &mut Output) -> Result<(), Failure> {
    let old = || Failure::failed("the node cannot tell what this would do").hint("upgrade narun on that node");
    let impact = impact(client, wanted).await?.ok_or_else(old)?;
    if impact.consequences.is_empty() {
        note("nothing would move, stop or be lost");
    }
    output.answer(&impact, || text(&impact.consequences))
}

/// Prints the impact of an operation to standard error, whether or not the user is then asked, and returns it.
pub(crate) async fn announce(client: &Client, wanted: &ImpactWanted) -> Result<Option<Impact>, Failure> {
    announce_with(client, wanted, |_| {}).await
}

/// Like [`announce`], for a command that does more than the operation and must `adjust` its consequences.
pub(crate) async fn announce_with(
    client: &Client,
    wanted: &ImpactWanted,
    adjust: impl Fn(&mut Vec<Consequence>),
) -> Result<Option<Impact>, Failure> {
    let mut impact = impact(client, wanted).await?;
    impact.iter_mut().for_each(|impact| adjust(&mut impact.consequences));
    impact.iter().flat_map(|impact| lines(&impact.consequences)).for_each(note);
    Ok(impact)
}

/// Like [`announce`], for a deletion that users expect to delete its object. Prints only what else stops.
pub(crate) async fn announce_stops(client: &Client, wanted: &ImpactWanted) -> Result<(), Failure> {
    let mut consequences = impact(client, wanted).await?.unwrap_or_default().consequences;
    consequences.retain(|one| one.fate == Fate::Stops);
    lines(&consequences).into_iter().for_each(note);
    Ok(())
}

fn text(consequences: &[Consequence]) -> String {
    lines(consequences).into_iter().map(|line| line + "\n").collect()
}

fn lines(consequences: &[Consequence]) -> Vec<String> {
    let mut lines = Vec::new();
    for group in consequences.chunk_by(|one, other| (&one.fate, &one.kind) == (&other.fate, &other.kind)) {
        let (fate, is_harmless) = (&group[0].fate, matches!(group[0].fate, Fate::Moves | Fate::Finishes));
        let shown = if is_harmless { group.len().min(HARMLESS_LINES_MAX) } else { group.len() };
        for Consequence { message, needs_force, .. } in &group[..shown] {
            lines.push(format!("{fate}: {}{}", one_line(message), if *needs_force { " (needs --force)" } else { "" }));
        }
        lines.extend((shown < group.len()).then(|| format!("{fate}: and {} more", group.len() - shown)));
    }
    lines
}

#[cfg(test)]
mod tests {
    use narun_client::wire::states::ConsequenceKind;

    use super::*;

    #[test]
    fn every_loss_is_listed_and_harmless_consequences_are_counted() {
        let seven = |fate: Fate, needs_force| {
            let (kind, subject, message) = (ConsequenceKind::Blob, String::new(), "it".to_owned());
            vec![Consequence { fate, kind, subject, message, needs_force }; 7]
        };
        let text = text(&[seven(Fate::Lost, true), seven(Fate::Moves, false)].concat());
        assert_eq!(text, "lost: it (needs --force)\n".repeat(7) + &"moves: it\n".repeat(5) + "moves: and 2 more\n");
    }
}
