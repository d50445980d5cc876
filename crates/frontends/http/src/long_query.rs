//! Query strings that are too long for hyper.
//!
//! hyper's URLs end at 64 KiB, and its buffer is much smaller here, because every connection can fill it. When it
//! gives up on a request, the rest of the request line is read here. hyper then gets the request again without its
//! query string, which reaches the endpoint as an extension.

use crate::error::ApiError;
use crate::{limits, prometheus};
use axum::http::StatusCode;
use axum::http::request::Parts;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The starts of the paths that accept one.
const PATHS: [&str; 3] = [prometheus::PREFIX, "/api/v1/query", "/api/v1/sql"];
/// The method and the version in a request line.
const LINE_OVERHEAD_BYTES: usize = "GET  HTTP/1.1\r\n".len();

static TURNS: Semaphore = Semaphore::const_new(limits::LONG_URLS_MAX);

/// The query string of a request whose URL no longer has it.
#[derive(Clone)]
pub(crate) struct LongQuery(Arc<(String, SemaphorePermit<'static>)>);

/// Returns the query string of a request, however long it is.
pub(crate) fn query_of(request: &Parts) -> Option<&str> {
    let long = request.extensions.get::<LongQuery>();
    long.map(|long| long.0.0.as_str()).or(request.uri.query())
}

/// Returns whether the URL that starts with `path` may be long.
pub(crate) fn is_allowed(path: &[u8]) -> bool {
    PATHS.iter().any(|start| path.starts_with(start.as_bytes()))
}

/// Returns whether `head`, which has filled hyper's buffer, starts a request for [`read`].
pub(crate) fn starts(head: &[u8]) -> bool {
    let mut words = head.split(|byte| *byte == b' ');
    words.next() == Some(b"GET")
        && words
            .next()
            .is_some_and(|url| is_allowed(url) && url.contains(&b'?'))
}

/// Reads the rest of the request line that `head` starts. Returns its query string, and all else that was read.
pub(crate) async fn read(
    head: &[u8],
    stream: impl AsyncRead + Unpin,
) -> Result<(LongQuery, Vec<u8>), ApiError> {
    let turn = TURNS.acquire().await.expect("it is never closed");
    let line_max = limits::LONG_URL_BYTES_MAX + LINE_OVERHEAD_BYTES;
    let mut input = BufReader::new(head.chain(stream).take(line_max as u64));
    let mut line = String::new();
    let result = input.read_line(&mut line).await;
    if line.len() == line_max && !line.ends_with('\n') {
        let message = format!(
            "the URL is too long; the limit is {} bytes",
            limits::LONG_URL_BYTES_MAX
        );
        return Err(ApiError::new(
            StatusCode::URI_TOO_LONG,
            "uri_too_long",
            message,
        ));
    }

    let parts = line
        .split_once('?')
        .and_then(|(start, rest)| Some((start, rest.split_once(' ')?)));
    let (Ok(_), Some((start, (query, end)))) = (result, parts) else {
        return Err(ApiError::new(
            StatusCode::BAD_REQUEST,
            "bad_request",
            "malformed request line",
        ));
    };
    let (unread_head, _) = input.get_ref().get_ref().get_ref();
    let rest = [
        start.as_bytes(),
        b" ",
        end.as_bytes(),
        input.buffer(),
        unread_head,
    ]
    .concat();
    Ok((LongQuery(Arc::new((query.into(), turn))), rest))
}
