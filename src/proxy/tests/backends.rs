//! Holding, retries, ejection and draining.

use narun_core::traffic::FailureCause;

use super::*;

const POST: &str = "POST / HTTP/1.1\r\nHost: a.test\r\nContent-Length: 4\r\n\r\nbody";

async fn causes(proxy: &mut Proxy) -> Vec<FailureCause> {
    proxy.statistics().await.failures.iter().map(|failure| failure.cause).collect()
}

#[tokio::test]
async fn a_request_is_held_until_an_instance_is_ready_and_listens() {
    let mut proxy = Proxy::start().await;
    proxy.edit_service(|web| web.backends.clear()).await;
    let mut client = proxy.client(POST).await;
    let (socket, address) = closed_port();
    proxy.edit_service(|web| web.backends.push(backend(1, address))).await;
    let mut instance = Wire::accept(&socket.listen(1).unwrap()).await;
    instance.until("body").await;
    instance.send(OK).await;
    client.ok().await;
}

#[tokio::test]
async fn the_end_of_the_hold_time_is_explained() {
    let mut proxy = Proxy::start().await;
    proxy.edit_service(|web| *web = Upstream { backends: Vec::new(), hold_seconds: 0, ..Upstream::default() }).await;
    assert_eq!(proxy.client(GET).await.status().await, 503);
    let (_socket, address) = closed_port();
    proxy
        .edit_service(|web| {
            *web = Upstream { backends: vec![backend(1, address)], hold_seconds: 1, ..Upstream::default() }
        })
        .await;
    assert_eq!(proxy.client(GET).await.status().await, 502);
    assert_eq!(causes(&mut proxy).await, [FailureCause::NoInstance, FailureCause::Refused]);
    assert!(proxy.statistics().await.failures[1].detail.ends_with("connection refused"));
    proxy.logged("instance=web-1 error=refused").await;
}

#[tokio::test]
async fn an_unsent_request_goes_to_another_instance_with_its_body() {
    let mut proxy = Proxy::start().await;
    let (_socket, address) = closed_port();
    proxy.edit_service(|web| web.backends.push(backend(1, address))).await;
    for _ in 0..4 {
        let mut client = proxy.client(POST).await;
        let mut instance = proxy.accept().await;
        instance.until("body").await;
        instance.send(&OK.replace("Content", "Connection: close\r\nContent")).await;
        client.ok().await;
    }
}

#[tokio::test]
async fn a_lost_request_is_repeated_only_if_that_is_safe() {
    let mut proxy = Proxy::start().await;
    let mut client = proxy.client(GET).await;
    proxy.accept().await.head().await;
    let mut instance = proxy.accept().await;
    instance.serve().await;
    client.ok().await;

    client.send(POST).await;
    instance.until("body").await;
    drop(instance);
    assert_eq!(client.status().await, 502);

    let mut client = proxy.client(GET).await;
    for _ in 0..=crate::rules::retry::REPEATS_MAX {
        assert!(proxy.accept().await.head().await.starts_with("GET"));
    }
    assert_eq!(client.status().await, 502);
    assert_eq!(causes(&mut proxy).await, [FailureCause::BadResponse]);
}

#[tokio::test]
async fn a_run_is_drained_when_its_last_response_has_ended() {
    let mut proxy = Proxy::start().await;
    let mut client = proxy.client(GET).await;
    let mut instance = proxy.accept().await;
    instance.head().await;
    instance.send(OK.strip_suffix('k').unwrap()).await;
    client.until("\r\n\r\no").await;

    // The run leaves the table, and returns as draining.
    let old = Backend { is_draining: true, ..proxy.table.services[&web()].backends[0].clone() };
    let successor = TcpListener::bind("127.0.0.1:0").await.unwrap();
    proxy.edit_service(|web| web.backends = vec![backend(1, successor.local_addr().unwrap())]).await;
    assert!(proxy.edit_service(|web| web.backends.push(old.clone())).await.drained.is_empty());
    let mut other = proxy.client(GET).await;
    Wire::accept(&successor).await.serve().await;
    other.ok().await;

    instance.send("k").await;
    client.until("k").await;
    assert_eq!(proxy.status().await.drained, [(old.instance, old.run)].into());
    assert_eq!(instance.rest().await, "");
}

#[tokio::test]
async fn an_idle_connection_to_an_instance_is_closed() {
    let proxy = Proxy::start().await;
    let mut client = proxy.client(GET).await;
    let mut instance = proxy.accept().await;
    instance.serve().await;
    client.ok().await;
    assert_eq!(instance.rest().await, "");

    // The client's connection is parked by now.
    client.send(GET).await;
    proxy.accept().await.serve().await;
    client.ok().await;
}

#[tokio::test]
async fn the_route_of_the_api_needs_no_service() {
    let mut proxy = Proxy::start().await;
    let action = Action::Api(proxy.instance.local_addr().unwrap());
    proxy.edit(|table| table.routes[0] = Route { service: None, action, ..route("a.test", "/") }).await;
    let mut client = proxy.client(&GET.replace("GET /", "GET /v1/secrets/name")).await;
    proxy.accept().await.serve().await;
    client.ok().await;
    proxy.logged("service=- client=127.0.0.1 method=GET host=a.test path=/v1/secrets status=200").await;
}
