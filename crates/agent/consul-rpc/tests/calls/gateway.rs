//! The services behind a gateway.

use serde_json::json;

use crate::server::TestServer;

#[tokio::test]
async fn a_new_service_wakes_a_gateway_with_a_wildcard() {
    let server = TestServer::start("").await;
    let services = json!([{ "Name": "*" }, { "Name": "absent", "SNI": "a.example" }]);
    let entry = json!({ "Kind": "terminating-gateway", "Name": "out", "Services": services });
    server.http("PUT /v1/config", &entry.to_string()).await;
    let mut arguments = json!({ "ServiceName": "out" });
    let before = server
        .call("Catalog.GatewayServices", &arguments)
        .await
        .unwrap();
    assert_eq!(before["Services"][0]["SNI"], "a.example");

    let node = r#"{"Node": "n", "Address": "10.0.0.1", "Service": {"Service": "ext"}}"#;
    arguments["MinQueryIndex"] = before["Index"].clone();
    let watch = async {
        loop {
            let reply = server
                .call("Catalog.GatewayServices", &arguments)
                .await
                .unwrap();
            if reply["Services"] != before["Services"] {
                return reply;
            }
            arguments["MinQueryIndex"] = reply["Index"].clone();
        }
    };
    let (after, _) = tokio::join!(watch, server.http("PUT /v1/catalog/register", node));
    assert_eq!(after["Services"][1]["Service"]["Name"], "ext");

    let arguments = json!({ "ServiceName": "out" });
    let dump = server
        .call("Internal.GatewayServiceDump", &arguments)
        .await
        .unwrap();
    assert!(dump["Dump"][0]["Node"].is_null());
    assert_eq!(dump["Dump"][1]["Node"]["Node"], "n");
}
