//! Halves an encoded request of any signal. Pure.

use prost::Message;

/// [`Request`](crate::proto::Request) with everything but its nesting left encoded.
#[derive(Clone, PartialEq, Message)]
struct Request {
    #[prost(message, repeated, tag = "1")]
    resources: Vec<OfResource>,
}

#[derive(Clone, PartialEq, Message)]
struct OfResource {
    #[prost(bytes = "vec", tag = "1")]
    resource: Vec<u8>,
    #[prost(message, required, tag = "2")]
    scope: OfScope,
}

#[derive(Clone, PartialEq, Message)]
struct OfScope {
    #[prost(bytes = "vec", tag = "1")]
    scope: Vec<u8>,
    #[prost(bytes = "vec", repeated, tag = "2")]
    items: Vec<Vec<u8>>,
}

/// Two requests with the same items in the same order. `None` if there is only one item.
pub(crate) fn halves(request: &[u8]) -> Option<[Vec<u8>; 2]> {
    let Request { resources: mut first } = Request::decode(request).ok()?;
    let second = match &mut first[..] {
        [] => return None,
        [only] => {
            let mut items = Some(std::mem::take(&mut only.scope.items)).filter(|items| items.len() > 1)?;
            let mut other = only.clone();
            other.scope.items = items.split_off(items.len() / 2);
            only.scope.items = items;
            vec![other]
        }
        _ => first.split_off(first.len() / 2),
    };
    Some([first, second].map(|resources| Request { resources }.encode_to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn halving_keeps_every_item_with_its_resource_and_in_order() {
        let resource = |name: u8| {
            let scope = OfScope { scope: vec![9], items: (0..name).map(|item| vec![item]).collect() };
            OfResource { resource: vec![name], scope }
        };
        let mut left = vec![Request { resources: [3, 1, 2].map(resource).into() }.encode_to_vec()];
        let mut items = Vec::new();
        while let Some(request) = left.pop() {
            match halves(&request) {
                Some([first, second]) => left.extend([second, first]),
                None => items.extend(Request::decode(&request[..]).unwrap().resources),
            }
        }
        let items: Vec<_> = items.iter().map(|it| (it.resource[0], it.scope.items.concat()[0])).collect();
        assert_eq!(items, [(3, 0), (3, 1), (3, 2), (1, 0), (2, 0), (2, 1)]);
    }
}
