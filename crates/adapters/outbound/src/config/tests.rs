use super::*;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};

fn import(fields: Value) -> Result<HttpConfig, Error> {
    let mut config: HttpConfig = serde_json::from_value(fields).expect("the fields exist");
    config.import(&|path| path.into(), Files::Read)?;
    Ok(config)
}

#[test]
fn values_that_cannot_work_are_refused() {
    for (fields, expected) in [
        (
            json!({"bearer_token": "a", "bearer_token_file": "b"}),
            "only one",
        ),
        (
            json!({"bearer_token": "a", "basic_auth": {"username": "b"}}),
            "only one",
        ),
        (json!({"bearer_token": "a\nb"}), "one line"),
        (json!({"bearer_token_file": "/dev/zero"}), "larger than"),
        (json!({"no_proxy": "a"}), "need proxy_url"),
        (json!({"proxy_url": "socks5://a"}), "SOCKS"),
        (
            json!({"proxy_url": "http://a", "proxy_from_environment": true}),
            "only one",
        ),
        (
            json!({"http_headers": {"Host": {"values": ["a"]}}}),
            "sets the header",
        ),
        (json!({"oauth2": {"client_id": "a"}}), "token_url"),
        (json!({"tls_config": {"max_version": "TLS11"}}), "TLS12"),
        (
            json!({"tls_config": {"min_version": "TLS13", "max_version": "TLS12"}}),
            "TLS12",
        ),
        (json!({"tls_config": {"ca": "a"}}), "PEM"),
        (json!({"tls_config": {"key": "a"}}), "both"),
    ] {
        let error = import(fields).expect_err(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn empty_values_are_not_set() -> Result<(), Error> {
    let fields =
        json!({"bearer_token": "", "basic_auth": {"username": ""}, "tls_config": {"ca_file": ""}});
    assert_eq!(json!(import(fields)?), json!({}));
    Ok(())
}

/// Answers one request with `response`. Returns its address, and a thread with the request's head.
fn serve(response: &'static [u8]) -> (String, std::thread::JoinHandle<String>) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    let thread = std::thread::spawn(move || {
        let (stream, _) = listener.accept().expect("a client");
        let mut reader = BufReader::new(&stream);
        let head = String::from_utf8_lossy(reader.fill_buf().expect("a request")).into_owned();
        (&stream).write_all(response).expect("the client waits");
        head
    });
    (address, thread)
}

async fn get(config: &HttpConfig, url: &str) -> Result<(), Error> {
    let url = web_url(url).expect("a URL");
    let connection = config.connect(&url, |client| client).await?;
    crate::http::send(connection.request(reqwest::Method::GET, url)).await?;
    Ok(())
}

#[tokio::test]
async fn headers_are_sent_through_the_proxy_unless_it_is_bypassed() -> Result<(), Error> {
    for (no_proxy, start) in [("", "GET http://"), ("127.0.0.0/8", "GET / ")] {
        let (address, request) = serve(b"HTTP/1.1 204 OK\r\n\r\n");
        let url = format!("http://{address}/");
        let headers = json!({"X-Key": {"values": ["a"], "secrets": ["file:b"]}});
        let config =
            import(json!({"proxy_url": url, "no_proxy": no_proxy, "http_headers": headers}))?;
        get(&config, &url).await?;
        let head = request.join().expect("a request");
        assert!(
            head.starts_with(start) && head.contains("x-key: a\r\nx-key: file:b"),
            "{head}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn refused_handshake_names_what_is_not_supported() {
    // The fatal alert handshake_failure.
    let (address, _) = serve(&[21, 3, 3, 0, 2, 2, 40]);
    let result = get(&HttpConfig::default(), &format!("https://{address}/")).await;
    let error = result.expect_err("no handshake").to_string();
    assert!(error.contains("P-521") && error.contains("CBC"), "{error}");
}
