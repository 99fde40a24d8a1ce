//! Pagination of lists by name. Pure.
//!
//! The `Link` header (RFC 8288) points to the next page. It is relative to the request URL, because a proxy may serve
//! the API at another address.

use axum::http::HeaderName;
use axum::http::header::LINK;

use narun_client::query_text;
use narun_client::wire::Part;

/// The `Link` header for the next page, if there is one.
pub(crate) type Next = Option<[(HeaderName, String); 1]>;

/// Selects the requested page. Without parameters, returns the whole list in its original order.
pub(crate) fn part<'a, T>(asked: &Part, all: &'a [T], name: impl Fn(&T) -> &str) -> (Vec<&'a T>, Next) {
    if asked.limit.is_none() && asked.after.is_none() {
        return (all.iter().collect(), None);
    }
    let after = asked.after.as_deref();
    let mut items: Vec<&T> = all.iter().filter(|item| after.is_none_or(|after| name(item) > after)).collect();
    items.sort_unstable_by(|one, other| name(one).cmp(name(other)));
    let Some(limit) = asked.limit.filter(|limit| (limit.get() as usize) < items.len()) else { return (items, None) };
    items.truncate(limit.get() as usize);
    let last = items.last().map(|item| name(item).to_owned()).unwrap_or_default();
    let next = query_text(&[("limit", &limit.to_string()), ("after", &last)]);
    (items, Some([(LINK, format!("<?{next}>; rel=\"next\""))]))
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;

    #[test]
    fn parts_follow_one_another() {
        let all = ["b", "d", "a", "c c"].map(str::to_owned);
        let of = |after: Option<&str>, limit: Option<u32>| {
            let (items, next) =
                part(&Part { after: after.map(str::to_owned), limit: limit.and_then(NonZeroU32::new) }, &all, |item| {
                    item
                });
            (items.into_iter().map(String::as_str).collect::<Vec<_>>(), next.map(|[(_, link)]| link))
        };
        assert_eq!(of(None, None), (vec!["b", "d", "a", "c c"], None));
        assert_eq!(of(None, Some(3)).0, ["a", "b", "c c"]);
        assert_eq!(of(None, Some(3)).1.unwrap(), "<?limit=3&after=c%20c>; rel=\"next\"");
        assert_eq!(of(Some("c c"), Some(3)), (vec!["d"], None));
        assert_eq!(of(Some("b"), None), (vec!["c c", "d"], None));
        assert_eq!(of(Some("z"), Some(1)), (vec![], None));
    }
}
