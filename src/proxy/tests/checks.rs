//! The checks of paths, and the health path.

use futures::FutureExt;
use narun_core::traffic::{HEALTH_PATH, Withdrawal};

use super::*;

async fn health(proxy: &Proxy) -> u16 {
    proxy.client(&format!("GET {HEALTH_PATH} HTTP/1.0\r\n\r\n")).await.status().await
}

#[tokio::test]
async fn a_closed_port_is_found_without_visitors_and_a_program_sees_no_connection() {
    let mut proxy = Proxy::start().await;
    let (socket, address) = closed_port();
    proxy.edit_service(|web| web.backends.push(backend(1, address))).await;
    let paths = proxy.status_with(|status| !status.paths.as_ref().unwrap().closed.is_empty()).await.paths.unwrap();
    assert_eq!(paths.closed.keys().map(|closed| closed.run).collect::<Vec<_>>(), [RunId([1; 16])]);
    assert_eq!((paths.listener, paths.stranded.len(), health(&proxy).await), (None, 0, 200));

    let _listener = socket.listen(1).unwrap();
    proxy.status_with(|status| status.paths.as_ref().unwrap().closed.is_empty()).await;
    assert!(proxy.instance.accept().now_or_never().is_none());
    assert!(proxy.log.0.lock().is_empty());
}

#[tokio::test]
async fn a_withdrawn_proxy_fails_its_health_check_and_still_serves() {
    let mut proxy = Proxy::start().await;
    for _ in 0..3 {
        assert_eq!(health(&proxy).await, 200);
    }
    proxy.edit(|table| table.withdrawal = Some(Withdrawal::Drained)).await;
    assert_eq!(health(&proxy).await, 503);
    let mut client = proxy.client(GET).await;
    proxy.accept().await.serve().await;
    client.ok().await;
}
