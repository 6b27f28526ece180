//! A node behind its server, started and stopped by a program: `Service`.

use statehouse::types::EtcdListen;
use statehouse::{Client, Error, Listen, NodeConfig, Server, Service, ServiceOptions};

use super::config;

/// A loopback address whose port the system chooses.
pub const ANY_PORT: &str = "127.0.0.1:0";

/// Runs a future as a program would: no task outlives it, so its data directory is free afterwards.
pub fn on_own_runtime<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Runtime::new().unwrap().block_on(future)
}

/// Starts a service, and creates a client of it.
pub async fn start(config: NodeConfig, options: ServiceOptions) -> (Service, Client) {
    let server = Server::bind(&Listen { client: ANY_PORT.into(), ..Listen::default() }).await.unwrap();
    let service = Service::start(server, config, options).await.unwrap();
    let client = Client::new([service.addresses().client.to_string()]).unwrap();
    (service, client)
}

fn machine_names(service: &Service) -> Vec<String> {
    service.node().machines().into_iter().map(|machine| machine.name).collect()
}

#[test]
fn a_deleted_first_machine_is_not_created_again() {
    let directory = tempfile::tempdir().unwrap();
    let options = || ServiceOptions::default().with_first_machine(Some("first"));
    on_own_runtime(async {
        let (service, client) = start(config(&directory), options()).await;
        assert_eq!(machine_names(&service), ["first"]);
        client.delete_machine("first").await.unwrap();
        service.stop().await;
    });
    on_own_runtime(async {
        let (service, _) = start(config(&directory), options()).await;
        assert!(machine_names(&service).is_empty());
        service.stop().await;
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_advertises_its_sockets_and_refuses_commands_after_its_stop() {
    let directory = tempfile::tempdir().unwrap();
    let etcd = Some(EtcdListen { address: ANY_PORT.into(), machine: "registry".into() });
    let server = Server::bind(&Listen { client: ANY_PORT.into(), etcd, ..Listen::default() }).await.unwrap();
    let options = ServiceOptions::default().with_first_machine(None);
    let service = Service::start(server, config(&directory), options).await.unwrap();
    assert_eq!(machine_names(&service), ["registry"]);

    let (node, addresses) = (service.node().clone(), service.addresses());
    let diagnosis = Client::new([addresses.client.to_string()]).unwrap().diagnose().await.unwrap();
    let [own] = diagnosis.nodes.as_slice() else { panic!("expected one node: {diagnosis:?}") };
    assert_eq!(own.member.client_address, addresses.client.to_string());
    assert_eq!(own.member.etcd_address, addresses.etcd.unwrap().to_string());

    service.run_until(async {}).await.unwrap();
    let refused = node.apply("registry", "x".into()).await;
    assert!(matches!(refused, Err(Error::Unavailable(_))), "{refused:?}");
}
