use std::fmt::Display;
use std::str::FromStr;

use axum::Json;
use axum::http::HeaderValue;
use axum::http::header::LINK;
use axum::response::{IntoResponse, Response};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use crate::common::pager::{self, PageItems};

/// Reads the item after which a page begins, such as `scope/topic`, from a query.
pub(super) fn after<'de, D: Deserializer<'de>, G, I>(query: D) -> Result<Option<(G, I)>, D::Error>
where
    G: FromStr<Err: Display>,
    I: FromStr<Err: Display>,
{
    let text = String::deserialize(query)?;
    let Some((group, item)) = text.split_once('/') else {
        let problem = "after: not the last item of a previous page";
        return Err(D::Error::custom(problem));
    };
    let group = group.parse().map_err(D::Error::custom)?;
    Ok(Some((group, item.parse().map_err(D::Error::custom)?)))
}

/// Creates the answer for a page of a list, from at most `room` items. One item more shows that
/// there is a next page. The body is a bare array. The `Link` header has the address of the next
/// page. `query` makes its query from the last item of this one.
pub(super) fn page<T: Serialize>(
    path: &str,
    mut items: Vec<T>,
    room: PageItems,
    query: impl FnOnce(&T) -> Vec<(&'static str, String)>,
) -> Response {
    let next = pager::cut(&mut items, room.get()).map(|last| {
        let limit = ("limit", room.to_string());
        let query: Vec<_> = std::iter::once(limit)
            .chain(query(last))
            .map(|(name, value)| format!("{name}={}", encoded(&value)))
            .collect();
        format!("<{path}?{}>; rel=\"next\"", query.join("&"))
    });
    let mut response = Json(items).into_response();
    if let Some(next) = next {
        let next = HeaderValue::from_str(&next).expect("what is encoded is plain text");
        response.headers_mut().insert(LINK, next);
    }
    response
}

/// Encodes a part of an address, which may hold any characters.
pub(super) fn encoded(part: &str) -> String {
    utf8_percent_encode(part, NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    use serde::de::value::{Error, StrDeserializer};
    use tidings::{Pattern, Scope};

    use super::*;

    #[tokio::test]
    async fn a_page_that_is_not_the_last_says_where_the_next_is() {
        let room = PageItems::of::<2>();
        let page = |items: Vec<&str>| {
            page("/v1/topics", items, room, |last| {
                vec![("after", (*last).into())]
            })
        };
        let first = page(vec!["a", "b/>", "c"]);
        let next = "</v1/topics?limit=2&after=b%2F%3E>; rel=\"next\"";
        assert_eq!(first.headers()[LINK], next);
        let body = axum::body::to_bytes(first.into_body(), 100).await.unwrap();
        assert_eq!(body, r#"["a","b/>"]"#);
        for last in [vec![], vec!["a"], vec!["a", "b"]] {
            assert_eq!(page(last).headers().get(LINK), None);
        }
    }

    #[test]
    fn start_of_a_page_is_parsed_or_refused() {
        let after = |text: &str| {
            let read = after::<_, Scope, Pattern>(StrDeserializer::<Error>::new(text));
            read.ok().flatten()
        };
        let expected = ("s".parse().unwrap(), "a/b.>".parse().unwrap());
        assert_eq!(after("s/a/b.>"), Some(expected));
        for wrong in ["", "s", "s/", "/a", "s/a..b"] {
            assert_eq!(after(wrong), None, "{wrong}");
        }
    }
}
