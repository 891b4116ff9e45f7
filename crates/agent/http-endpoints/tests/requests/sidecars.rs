//! Sidecars as a part of their services: in the list, in `why/service`, and in the topology.

use std::sync::Arc;

use hyper::Method;
use serde_json::{Value, json};
use tribune_cluster::shared_answer::SharedAnswer;
use tribune_cluster::{ClusterError, Contact};
use tribune_fixtures::{MemoryCluster, config};
use tribune_http_api::Api;
use tribune_http_api::meta::INDEX;
use tribune_http_endpoints::ROUTES;
use tribune_state::catalog::{Catalog, CatalogQuery};
use tribune_state::{Index, Query};

use super::memory::{ask, parts, send};

async fn register(api: &Arc<Api>, service: Value, status: &str) {
    let id = &service["ID"];
    let check = json!({ "Name": id, "ServiceID": id, "Status": status, "Output": "refused" });
    let body = json!({ "Node": "n", "Address": "10.0.0.1", "Service": service, "Check": check });
    let (code, text) = ask(api, "PUT /v1/catalog/register", &body.to_string()).await;
    assert_eq!(code, 200, "{text}");
}

/// An id such as `db-2` is an instance of db.
async fn register_sidecar(api: &Arc<Api>, instance: &str, upstreams: &[&str], status: &str) {
    let service = instance.split('-').next().unwrap();
    let upstream = |name| json!({ "DestinationName": name, "LocalBindPort": 9000 });
    let proxy = json!({
        "DestinationServiceName": service, "DestinationServiceID": instance,
        "Upstreams": Vec::from_iter(upstreams.iter().map(upstream)),
    });
    let sidecar = json!({
        "Kind": "connect-proxy", "ID": format!("{instance}-proxy"),
        "Service": format!("{service}-proxy"), "Port": 21000, "Proxy": proxy,
    });
    register(api, sidecar, status).await;
}

/// web calls db. The sidecar of db-2 is critical, and that of `gone` has lost its service.
async fn mesh() -> Arc<Api> {
    mesh_in(MemoryCluster::new()).await
}

async fn mesh_in(cluster: MemoryCluster) -> Arc<Api> {
    let config = config(r#"default_intention_policy = "deny""#);
    let api = Arc::new(Api::new(ROUTES, config, Arc::new(cluster), None, parts()));
    let second = json!({
        "ID": "db-2", "Service": "db", "Meta": { "version": "2" },
        "Weights": { "Passing": 7, "Warning": 1 }, "Locality": { "Region": "eu", "Zone": "a" },
    });
    register(&api, json!({ "ID": "db-1", "Service": "db" }), "passing").await;
    register(&api, second, "passing").await;
    register(&api, json!({ "ID": "web", "Service": "web" }), "passing").await;
    register(
        &api,
        json!({ "ID": "plain", "Service": "plain" }),
        "passing",
    )
    .await;
    register_sidecar(&api, "db-1", &[], "passing").await;
    register_sidecar(&api, "db-2", &[], "critical").await;
    register_sidecar(&api, "web", &["db"], "passing").await;
    register_sidecar(&api, "gone", &[], "critical").await;
    api
}

async fn get(api: &Arc<Api>, path: &str) -> Value {
    let (code, text) = ask(api, &format!("GET /v1/{path}"), "").await;
    assert_eq!(code, 200, "{text}");
    serde_json::from_str(&text).unwrap()
}

/// One field of each row.
fn column(rows: &Value, name: &str) -> Value {
    rows.as_array()
        .unwrap()
        .iter()
        .map(|row| row[name].clone())
        .collect()
}

#[tokio::test]
async fn a_folded_list_shows_sidecars_in_the_rows_of_their_services() {
    let api = mesh().await;
    assert_eq!(get(&api, "list/services").await["Total"], 6);
    let page = get(&api, "list/services?fold").await;
    assert_eq!(
        column(&page["Rows"], "Name"),
        json!(["gone-proxy", "db", "plain", "web"])
    );
    assert_eq!(
        page["Counts"],
        json!({ "Passing": 2, "Warning": 1, "Critical": 1 })
    );
    let db = &page["Rows"][1];
    let one_of_two = json!({ "Passing": 1, "Warning": 0, "Critical": 1 });
    assert_eq!([&db["Instances"], &db["Sidecars"]], [&one_of_two; 2]);
    assert_eq!(db["Problem"]["ServiceID"], "db-2-proxy");
    assert_eq!(page["Rows"][2].get("Sidecars"), None);
    for narrowed in ["search=db", "service=db", "node=n&status=warning"] {
        assert_eq!(
            get(&api, &format!("list/services?fold&{narrowed}")).await["Rows"],
            json!([db])
        );
    }
}

#[tokio::test]
async fn fold_can_be_set_to_false() {
    let api = mesh().await;
    for path in ["list/services", "agent/why/service/db"] {
        let unfolded = get(&api, path).await;
        assert_eq!(get(&api, &format!("{path}?fold=false")).await, unfolded);
        assert_ne!(get(&api, &format!("{path}?fold=true")).await, unfolded);
    }
}

#[tokio::test]
async fn why_service_has_the_details_and_the_sidecar_of_each_instance() {
    let api = mesh().await;
    let instances = &get(&api, "agent/why/service/db?fold").await["Instances"];
    let second = &instances[1];
    assert_eq!(
        [
            &second["Meta"]["version"],
            &second["Region"],
            &second["Zone"]
        ],
        ["2", "eu", "a"]
    );
    assert_eq!(second["Weights"], json!({ "Passing": 7, "Warning": 1 }));
    let sidecars = json!([
        { "ID": "db-1-proxy", "Service": "db-proxy", "Status": "passing", "Port": 21000 },
        { "ID": "db-2-proxy", "Service": "db-proxy", "Status": "critical", "Port": 21000,
          "Output": "refused" },
    ]);
    assert_eq!(column(instances, "Sidecar"), sidecars);
    assert_eq!(
        get(&api, "agent/why/service/db").await["Instances"][1].get("Sidecar"),
        None
    );
    assert_eq!(
        get(&api, "agent/why/service/db?fold&limit=1").await["Instances"],
        json!([second])
    );
    let proxy = &get(&api, "agent/why/service/web-proxy?fold").await["Instances"][0];
    assert_eq!(
        [&proxy["Kind"], &proxy["SidecarOf"]],
        ["connect-proxy", "web"]
    );
}

#[tokio::test]
async fn a_sidecar_is_not_blamed_for_the_state_that_its_alias_repeats() {
    let api = mesh().await;
    register(&api, json!({ "ID": "web", "Service": "web" }), "warning").await;
    let alias =
        json!({ "Name": "a", "ServiceID": "web-proxy", "Type": "alias", "Status": "warning" });
    let body = json!({ "Node": "n", "Address": "10.0.0.1", "Check": alias });
    assert_eq!(
        ask(&api, "PUT /v1/catalog/register", &body.to_string())
            .await
            .0,
        200
    );
    let row = &get(&api, "list/services?fold&service=web").await["Rows"][0];
    assert_eq!(
        [&row["Instances"]["Warning"], &row["Sidecars"]["Passing"]],
        [1, 1]
    );
    let why = get(&api, "agent/why/service/web?fold").await;
    assert_eq!(why["Instances"][0]["Sidecar"]["Status"], "passing");
}

#[tokio::test]
async fn the_index_of_a_folded_service_moves_with_its_sidecars() {
    let api = mesh().await;
    let index = async || {
        let reply = send(&api, Method::GET, "/v1/agent/why/service/db?fold", b"").await;
        reply.headers[INDEX]
            .to_str()
            .unwrap()
            .parse::<u64>()
            .unwrap()
    };
    let before = index().await;
    register_sidecar(&api, "db-2", &[], "passing").await;
    assert!(index().await > before);
}

#[tokio::test]
async fn the_topology_has_the_summaries_of_the_neighbours() {
    let api = mesh().await;
    let all = get(&api, "internal/ui/services").await;
    let summary = |name: &str| {
        all.as_array()
            .unwrap()
            .iter()
            .find(|row| row["Name"] == name)
    };
    for (name, upstreams, downstreams) in [
        ("web", json!([summary("db")]), json!([])),
        ("db", json!([]), json!([summary("web")])),
        ("plain", json!([]), json!([])),
    ] {
        let topology = get(&api, &format!("internal/ui/service-topology/{name}?kind=")).await;
        assert_eq!(
            [&topology["Upstreams"], &topology["Downstreams"]],
            [&upstreams, &downstreams]
        );
    }
}

fn is_neighbourhood(query: &Query) -> bool {
    matches!(
        query,
        Query::Catalog(CatalogQuery {
            what: Catalog::Neighbourhood(_),
            ..
        })
    )
}

#[tokio::test]
async fn the_pages_of_a_service_need_the_whole_catalog_only_from_an_earlier_server() {
    let mesh_that_refuses = async |refusal| {
        let mut cluster = MemoryCluster::new();
        cluster.refusal = refusal;
        let api = mesh_in(cluster).await;
        register_sidecar(&api, "plain", &["WEB"], "warning").await;
        api
    };
    let refusals: [fn(&Query) -> _; 3] = [
        |query| (*query == Catalog::Dump.into()).then_some(ClusterError::Overloaded),
        |query| is_neighbourhood(query).then_some(ClusterError::UnknownRequest),
        |query| is_neighbourhood(query).then_some(ClusterError::AnswerTooLong),
    ];
    let new = mesh_that_refuses(refusals[0]).await;
    let earlier = [
        mesh_that_refuses(refusals[1]).await,
        mesh_that_refuses(refusals[2]).await,
    ];
    assert_eq!(
        column(
            &get(&new, "connect/traffic?service=web").await["Pairs"],
            "Source"
        ),
        json!(["plain", "web"])
    );
    for name in ["web", "DB", "plain", "gone", "db-proxy", "absent"] {
        let topology = format!("internal/ui/service-topology/{name}?kind=");
        for path in [format!("connect/traffic?service={name}"), topology] {
            for old in &earlier {
                assert_eq!(get(&new, &path).await, get(old, &path).await, "{path}");
            }
        }
    }
}

#[tokio::test]
async fn the_topology_is_as_old_as_its_oldest_part() {
    let mut cluster = MemoryCluster::new();
    cluster.delivery = |query, mut answer| {
        let mut contact = Contact::default();
        if is_neighbourhood(query) {
            answer.index = Index(3);
            answer.index_without_wait = Index(3);
            contact.last_contact_ms = 9000;
        }
        SharedAnswer::of_server(answer, contact)
    };
    let path = "/v1/internal/ui/service-topology/web?kind=&stale";
    let headers = send(&mesh_in(cluster).await, Method::GET, path, b"")
        .await
        .headers;
    assert_eq!(
        [&headers[INDEX], &headers["x-consul-lastcontact"]],
        ["3", "9000"]
    );
}
