//! Serves the web UI's static files, which the build script embeds.

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};

/// An embedded file.
#[derive(Debug)]
struct File {
    /// URL path, with a leading slash.
    path: &'static str,
    content_type: &'static str,
    /// Whether the name contains a hash of the content.
    hashed: bool,
    /// A weak entity tag, shared by the plain and compressed representations.
    etag: &'static str,
    plain: &'static [u8],
    gzip: Option<&'static [u8]>,
}

include!(concat!(env!("OUT_DIR"), "/assets.rs"));

/// Returns whether the web UI is embedded, which requires `web/dist` to exist at build time.
pub const fn has_web_ui() -> bool {
    !FILES.is_empty()
}

/// Cache policy for files with hashed names, whose content never changes.
const CACHE_IMMUTABLE: HeaderValue =
    HeaderValue::from_static("public, max-age=31536000, immutable");
/// Cache policy for other files, which are revalidated with their entity tag.
const CACHE_REVALIDATE: HeaderValue = HeaderValue::from_static("no-cache");

/// Returns the response for the file at `path`, or `None` if there is no such file.
pub(crate) fn respond(path: &str, headers: &HeaderMap) -> Option<Response> {
    FILES
        .iter()
        .find(|f| f.path == path)
        .map(|f| file_response(f, headers))
}

/// Returns whether there is a file at `path`.
pub(crate) fn exists(path: &str) -> bool {
    FILES.iter().any(|file| file.path == path)
}

fn file_response(file: &File, headers: &HeaderMap) -> Response {
    let caching = if file.hashed {
        CACHE_IMMUTABLE
    } else {
        CACHE_REVALIDATE
    };
    // `/` serves HTML only to browsers, so it also varies by `Accept`.
    let vary = HeaderValue::from_static(if file.path == "/" {
        "accept, accept-encoding"
    } else {
        "accept-encoding"
    });
    let cache_headers = [
        (header::ETAG, HeaderValue::from_static(file.etag)),
        (header::CACHE_CONTROL, caching),
        (header::VARY, vary),
    ];
    if etag_matches(headers, file.etag) {
        return (StatusCode::NOT_MODIFIED, cache_headers).into_response();
    }

    let content_type = [(
        header::CONTENT_TYPE,
        HeaderValue::from_static(file.content_type),
    )];
    match file.gzip.filter(|_| accepts_gzip(headers)) {
        Some(gzip) => (
            cache_headers,
            content_type,
            [(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"))],
            gzip,
        )
            .into_response(),
        None => (cache_headers, content_type, file.plain).into_response(),
    }
}

/// Returns whether the client explicitly accepts HTML, as browsers do.
pub(crate) fn accepts_html(headers: &HeaderMap) -> bool {
    list_items(headers, &header::ACCEPT)
        .any(|item| strip_parameters(item).eq_ignore_ascii_case("text/html"))
}

/// Returns whether the client accepts gzip encoding.
pub(crate) fn accepts_gzip(headers: &HeaderMap) -> bool {
    let disabled = |item: &str| {
        item.split(';').skip(1).any(|p| {
            p.trim()
                .strip_prefix("q=")
                .is_some_and(|q| q.parse() == Ok(0.0))
        })
    };
    list_items(headers, &header::ACCEPT_ENCODING)
        .any(|item| strip_parameters(item).eq_ignore_ascii_case("gzip") && !disabled(item))
}

/// Returns whether `If-None-Match` matches `etag`, using weak comparison.
fn etag_matches(headers: &HeaderMap, etag: &str) -> bool {
    let strip_weak = |t| str::strip_prefix(t, "W/").unwrap_or(t);
    list_items(headers, &header::IF_NONE_MATCH)
        .any(|item| item == "*" || strip_weak(item) == strip_weak(etag))
}

/// Iterates over the comma-separated items in all occurrences of a header.
fn list_items<'a>(
    headers: &'a HeaderMap,
    header: &header::HeaderName,
) -> impl Iterator<Item = &'a str> {
    headers
        .get_all(header)
        .iter()
        .filter_map(|v| v.to_str().ok())
        .flat_map(|v| v.split(','))
        .map(str::trim)
}

/// Removes parameters such as `;q=0.5` from a header item.
fn strip_parameters(item: &str) -> &str {
    item.split(';').next().unwrap_or_default().trim()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header_map(headers: &[(header::HeaderName, &'static str)]) -> HeaderMap {
        headers
            .iter()
            .map(|(n, v)| (n.clone(), HeaderValue::from_static(v)))
            .collect()
    }

    const SCRIPT: File = File {
        path: "/assets/x-1a2b.js",
        content_type: "text/javascript; charset=utf-8",
        hashed: true,
        etag: "W/\"00ff\"",
        plain: b"let x",
        gzip: Some(b"zipped"),
    };
    const INDEX: File = File {
        path: "/",
        content_type: "text/html; charset=utf-8",
        hashed: false,
        gzip: None,
        ..SCRIPT
    };

    #[test]
    fn responses_have_content_and_cache_headers() {
        let response = file_response(&SCRIPT, &header_map(&[]));
        let header = |response: &Response, n| {
            response
                .headers()
                .get(n)
                .map_or("", |v: &HeaderValue| v.to_str().expect("text"))
                .to_string()
        };
        assert_eq!(response.status(), 200);
        assert_eq!(
            header(&response, header::CONTENT_TYPE),
            "text/javascript; charset=utf-8"
        );
        assert_eq!(
            header(&response, header::CACHE_CONTROL),
            "public, max-age=31536000, immutable"
        );
        assert_eq!(
            (
                header(&response, header::ETAG).as_str(),
                header(&response, header::VARY).as_str()
            ),
            ("W/\"00ff\"", "accept-encoding")
        );
        assert_eq!(header(&response, header::CONTENT_ENCODING), "");

        let response = file_response(
            &SCRIPT,
            &header_map(&[(header::ACCEPT_ENCODING, "br, gzip;q=0.5")]),
        );
        assert_eq!(header(&response, header::CONTENT_ENCODING), "gzip");

        let response = file_response(&INDEX, &header_map(&[(header::ACCEPT_ENCODING, "gzip")]));
        assert_eq!(
            (
                header(&response, header::CACHE_CONTROL).as_str(),
                header(&response, header::CONTENT_ENCODING).as_str()
            ),
            ("no-cache", "")
        );
        assert_eq!(header(&response, header::VARY), "accept, accept-encoding");
    }

    #[test]
    fn matching_etag_returns_not_modified() {
        for (value, status) in [
            ("W/\"00ff\"", 304),
            ("\"00ff\"", 304),
            ("\"1\", W/\"00ff\"", 304),
            ("*", 304),
            ("\"00fe\"", 200),
            ("00ff", 200),
            ("", 200),
        ] {
            assert_eq!(
                file_response(&SCRIPT, &header_map(&[(header::IF_NONE_MATCH, value)])).status(),
                status,
                "{value}"
            );
        }
    }

    #[test]
    fn accept_headers_are_parsed() {
        for (value, expected) in [
            ("gzip", true),
            ("GZIP", true),
            ("deflate, gzip;q=1.0, *;q=0.5", true),
            ("gzip;q=0", false),
            ("gzip; q=0.000", false),
            ("br", false),
            ("gzipped", false),
            ("", false),
        ] {
            assert_eq!(
                accepts_gzip(&header_map(&[(header::ACCEPT_ENCODING, value)])),
                expected,
                "{value}"
            );
        }

        for (value, expected) in [
            ("text/html,application/xhtml+xml;q=0.9,*/*;q=0.8", true),
            ("application/xml, text/html;q=0.5", true),
            ("*/*", false),
            ("application/json", false),
            ("text/html5", false),
        ] {
            assert_eq!(
                accepts_html(&header_map(&[(header::ACCEPT, value)])),
                expected,
                "{value}"
            );
        }
    }

    #[test]
    fn embedded_files_include_the_index_page() {
        assert_eq!(respond("/", &header_map(&[])).is_some(), has_web_ui());
        assert!(respond("/assets/nothing.js", &header_map(&[])).is_none());
        assert!(FILES.iter().all(|f| f.path.starts_with('/')
            && !f.plain.is_empty()
            && f.hashed == f.path.starts_with("/assets/")));
    }
}
