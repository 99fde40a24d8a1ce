//! HTTP/1.1 on the wire: streaming, framing, limits and the shutdown.

use super::*;

const CHUNKED_POST: &str = "POST / HTTP/1.1\r\nHost: a.test\r\nTransfer-Encoding: chunked\r\n\r\n";
const CHUNKED_OK: &str = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n";

#[tokio::test]
async fn both_connections_are_reused_and_requests_are_logged_and_counted() {
    let mut proxy = Proxy::start().await;
    let mut client = proxy.client("GET /a?token=hunter2 HTTP/1.1\r\nHost: a.test\r\n\r\n").await;
    let mut instance = proxy.accept().await;
    assert!(instance.serve().await.starts_with("GET /a?token=hunter2 HTTP/1.1\r\n"));
    client.ok().await;
    let log = proxy.logged("instance=web-0\n").await;
    assert!(log.starts_with("service=web client=127.0.0.1 method=GET host=a.test path=/a status=200 bytes=2 ms="));

    client.send(&format!("\r\n{GET}{GET}")).await;
    for _ in 0..2 {
        instance.serve().await;
        client.ok().await;
    }
    proxy.edit(|_| {}).await;
    let statistics = proxy.statistics().await;
    assert_eq!((statistics.responses, statistics.latencies.iter().sum::<u64>()), ([0, 3, 0, 0, 0], 3));
}

#[tokio::test]
async fn without_the_access_log_requests_are_only_counted() {
    let mut proxy = Proxy::start().await;
    proxy.edit(|table| table.omits_access_log = true).await;
    let mut client = proxy.client("GET /first HTTP/1.1\r\nHost: a.test\r\n\r\n").await;
    let mut instance = proxy.accept().await;
    instance.serve().await;
    client.ok().await;
    proxy.edit(|table| table.omits_access_log = false).await;
    client.send(GET).await;
    instance.serve().await;
    client.ok().await;
    assert!(!proxy.logged("instance=web-0\n").await.contains("/first"));
    assert_eq!(proxy.statistics().await.responses, [0, 2, 0, 0, 0]);
}

#[tokio::test]
async fn bodies_stream_in_both_directions_at_once() {
    let proxy = Proxy::start().await;
    let mut client = proxy.client(CHUNKED_POST).await;
    let mut instance = proxy.accept().await;
    instance.head().await;
    instance.send(CHUNKED_OK).await;
    assert_eq!(client.status().await, 200);
    for _ in 0..2 {
        client.send("2\r\nup\r\n").await;
        instance.until("up\r\n").await;
        instance.send("4\r\ndown\r\n").await;
        client.until("down\r\n").await;
    }
    drop(instance);
    assert_eq!(client.rest().await, "", "a cut response must not look complete");
}

#[tokio::test]
async fn a_client_that_leaves_closes_the_instances_connection() {
    let proxy = Proxy::start().await;
    let client = proxy.client(GET).await;
    let mut instance = proxy.accept().await;
    instance.head().await;
    drop(client);
    assert_eq!(instance.rest().await, "");
    proxy.logged("status=499").await;
}

#[tokio::test]
async fn expect_is_answered_only_if_the_body_is_wanted() {
    let mut proxy = Proxy::start().await;
    proxy.edit(|table| table.routes[0].body_bytes_max = Some(4)).await;
    let put =
        |len: u8| format!("PUT / HTTP/1.1\r\nHost: a.test\r\nExpect: 100-continue\r\nContent-Length: {len}\r\n\r\n");
    assert_eq!(proxy.client(&put(5)).await.status().await, 413);

    let mut client = proxy.client(&put(4)).await;
    assert_eq!(client.status().await, 100);
    client.send("body").await;
    let mut instance = proxy.accept().await;
    assert!(instance.until("body").await.contains("expect: 100-continue"));
    instance.send(OK).await;
    assert!(!client.ok().await.contains("close"));
}

#[tokio::test]
async fn a_chunked_body_is_cut_at_the_limit() {
    let mut proxy = Proxy::start().await;
    proxy.edit(|table| table.routes[0].body_bytes_max = Some(4)).await;
    let mut client = proxy.client(&format!("{CHUNKED_POST}3\r\nabc\r\n")).await;
    let mut instance = proxy.accept().await;
    instance.until("abc\r\n").await;
    client.send("3\r\ndef\r\n0\r\n\r\n").await;
    assert_eq!(client.status().await, 413);
    assert_eq!(instance.rest().await, "");
}

#[tokio::test]
async fn invalid_requests_get_their_status_and_reach_no_instance() {
    let proxy = Proxy::start().await;
    let large = format!("Cookie: {}", "x".repeat(70_000));
    for (headers, status) in [
        ("Content-Length: 5\r\nTransfer-Encoding: chunked", 400),
        ("Transfer-Encoding: chunked\r\nContent-Length: 5", 400),
        ("Content-Length: 5\r\nContent-Length: 4", 400),
        ("Content-Length: +5", 400),
        ("Transfer-Encoding : chunked", 400),
        ("Transfer-Encoding: chunked, gzip", 400),
        ("Transfer-Encoding: gzip, chunked", 501),
        ("X-Folded: a\r\n b", 400),
        ("Host: b.test", 400),
        (large.as_str(), 431),
    ] {
        let mut client = proxy.client(&format!("POST / HTTP/1.1\r\nHost: a.test\r\n{headers}\r\n\r\n0\r\n\r\n")).await;
        assert_eq!(client.status().await, status, "{headers:.60}");
    }
    assert_eq!(proxy.client("CONNECT a.test:80 HTTP/1.1\r\nHost: a.test\r\n\r\n").await.status().await, 400);
    assert_eq!(proxy.client("GET /.well-known/narun/health HTTP/1.0\r\n\r\n").await.status().await, 200);

    let _client = proxy.client(GET).await;
    assert!(proxy.accept().await.head().await.starts_with("GET / "));
}

#[tokio::test]
async fn a_pipelined_request_with_both_lengths_is_refused() {
    let proxy = Proxy::start().await;
    let both = CHUNKED_POST.replace("Host:", "Content-Length: 5\r\nHost:");
    let mut client = proxy.client(&format!("{GET}{CHUNKED_POST}2\r\nup\r\n0\r\n\r\n{both}0\r\n\r\n")).await;
    let mut instance = proxy.accept().await;
    instance.serve().await;
    client.ok().await;
    instance.until("0\r\n\r\n").await;
    instance.send(OK).await;
    client.ok().await;
    assert_eq!(client.status().await, 400);
}

#[tokio::test]
async fn get_includes_head_unless_another_route_lists_it() {
    let mut proxy = Proxy::start().await;
    let head = GET.replace("GET", "HEAD");
    let action = Action::Redirect { to: "b.test".into(), status: 302 };
    let only = |method: &str| Route { methods: vec![method.into()], ..route("a.test", "/") };
    proxy.edit(|table| table.routes = vec![Route { action, ..only("GET") }]).await;
    assert_eq!(proxy.client(&head).await.status().await, 302);
    proxy.edit(|table| table.routes.push(Route { action: Action::Maintenance, ..only("HEAD") })).await;
    assert_eq!(proxy.client(&head).await.status().await, 503);
}

#[tokio::test]
async fn the_idle_limit_blames_the_silent_side() {
    let mut proxy = Proxy::start().await;
    proxy.edit(|table| table.routes[0].idle_seconds = 1).await;
    let mut streaming = proxy.client(GET).await;
    let mut instance = proxy.accept().await;
    instance.head().await;
    instance.send(CHUNKED_OK).await;
    let (mut waiting, mut stalled) = (proxy.client(GET).await, proxy.client(CHUNKED_POST).await);
    assert_eq!((waiting.status().await, stalled.status().await, streaming.status().await), (504, 408, 200));
    assert_eq!(streaming.rest().await, "");
}

#[tokio::test]
async fn connections_above_the_limit_get_503() {
    let mut proxy = Proxy::start().await;
    // The limit is set later, because the proxy's check of its own listener could take the only place.
    let mut first = proxy.client(GET).await;
    proxy.accept().await.serve().await;
    first.ok().await;
    proxy.edit(|table| table.ingress.connections_max = Some(1)).await;
    let response = proxy.client(GET).await.rest().await;
    assert!(
        response.starts_with("HTTP/1.1 503") && response.ends_with("too many connections are open\n"),
        "{response}"
    );
}

#[tokio::test]
async fn requests_above_the_file_descriptors_for_instances_get_503() {
    let proxy = Proxy::start().await;
    let mut open = Vec::new();
    // A quarter of what the reserve leaves of the test's 1,024 descriptors.
    for _ in 0..128 {
        open.push((proxy.client(GET).await, proxy.accept().await));
    }
    assert_eq!(proxy.client(GET).await.status().await, 503);
    let (mut client, mut instance) = open.pop().unwrap();
    instance.serve().await;
    client.ok().await;
}

#[tokio::test]
async fn an_upgrade_carries_bytes_and_half_closes_and_counts_as_a_request() {
    let mut proxy = Proxy::start().await;
    let mut client = proxy.client(&format!("GET / HTTP/1.1\r\nHost: a.test\r\n{UPGRADE}")).await;
    let mut instance = proxy.accept().await;
    assert!(instance.head().await.contains("upgrade: websocket"));
    instance.send(&format!("HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}hello")).await;
    assert_eq!(client.status().await, 101);
    client.until("hello").await;
    assert!(proxy.edit_service(|web| web.backends[0].is_draining = true).await.drained.is_empty());
    client.send("question").await;
    client.0.shutdown().await.unwrap();
    assert_eq!(instance.rest().await, "question");
    instance.send("answer").await;
    drop(instance);
    assert_eq!(client.rest().await, "answer");
    assert_eq!(proxy.status().await.drained.len(), 1);
}

#[tokio::test]
async fn the_proxy_protocol_needs_a_trusted_peer() {
    let mut proxy = Proxy::start().await;
    let request = format!("PROXY TCP4 203.0.113.7 127.0.0.1 1 2\r\n{GET}");
    assert_eq!(proxy.client(&request).await.status().await, 400);
    proxy.edit(|table| table.ingress.trusted = vec![([127, 0, 0, 1].into(), 32)]).await;
    let _client = proxy.client(&request.replace("Host:", "X-Forwarded-For: 1.1.1.1\r\nHost:")).await;
    assert!(proxy.accept().await.head().await.contains("x-forwarded-for: 203.0.113.7\r\n"));
}

#[tokio::test]
async fn maintenance_serves_the_page() {
    let mut proxy = Proxy::start().await;
    proxy.table.pages.insert(web(), "<p>Back soon".into());
    proxy.edit(|table| table.routes[0].action = Action::Maintenance).await;
    let response = proxy.client(GET).await.until("<p>Back soon").await;
    assert!(response.starts_with("HTTP/1.1 503") && response.contains("text/html"), "{response}");
}

#[tokio::test]
async fn the_shutdown_finishes_open_requests_and_closes_idle_connections() {
    let mut proxy = Proxy::start().await;
    let mut idle = proxy.client("GET /.well-known/narun/health HTTP/1.1\r\n\r\n").await;
    idle.ok().await;
    let mut busy = proxy.client(GET).await;
    let mut instance = proxy.accept().await;
    proxy.stop.cancel();
    assert!(proxy.status().await.is_stopping);
    assert_eq!(idle.rest().await, "\n");
    assert!(!proxy.task.is_finished());
    instance.serve().await;
    assert!(busy.ok().await.contains("connection: close"));
    soon(proxy.task).await.unwrap();
}

#[tokio::test]
async fn an_early_response_reaches_a_client_that_is_still_uploading() {
    let proxy = Proxy::start().await;
    for _ in 0..20 {
        let client = proxy.client("PUT / HTTP/1.1\r\nHost: a.test\r\nContent-Length: 99000000\r\n\r\n").await;
        let (mut reader, mut writer) = tokio::io::split(client.0);
        let upload = tokio::spawn(async move { while writer.write_all(&[0; 8_192]).await.is_ok() {} });
        let mut instance = proxy.accept().await;
        instance.head().await;
        instance.0.read_u8().await.unwrap();
        instance.send("HTTP/1.1 413 Too Large\r\nContent-Length : 0\r\n\r\n").await;
        drop(instance);
        let mut status = [0; 12];
        soon(reader.read_exact(&mut status)).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 413");
        upload.abort();
    }
}

#[tokio::test]
async fn interim_responses_keep_a_request_alive() {
    let mut proxy = Proxy::start().await;
    proxy.edit(|table| table.routes[0].idle_seconds = 1).await;
    let mut client = proxy.client(GET).await;
    let mut instance = proxy.accept().await;
    instance.head().await;
    // The time itself is the subject.
    for _ in 0..10 {
        instance.send("HTTP/1.1 102 Processing\r\n\r\n").await;
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
    instance.send(OK).await;
    client.ok().await;
}

#[tokio::test]
async fn unusual_targets_are_forwarded() {
    let proxy = Proxy::start().await;
    let mut client = proxy.client("OPTIONS * HTTP/1.1\r\nHost: a.test\r\n\r\n").await;
    assert_eq!(client.status().await, 200);
    client.send(&GET.replace("GET /", r#"GET /files/.%2Fa?q={"a":<1>}"#)).await;
    assert!(proxy.accept().await.serve().await.starts_with("GET /files/.%2Fa?q={%22a%22:%3C1%3E} "));
    client.ok().await;
}

#[tokio::test]
async fn a_response_that_ends_by_closing_does_not_say_keep_alive() {
    let proxy = Proxy::start().await;
    let mut client = proxy.client("GET / HTTP/1.0\r\nHost: a.test\r\nConnection: keep-alive\r\n\r\n").await;
    let mut instance = proxy.accept().await;
    instance.head().await;
    instance.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n").await;
    let response = client.rest().await;
    assert!(response.ends_with("\r\n\r\nok") && !response.contains("keep-alive"), "{response}");
}
