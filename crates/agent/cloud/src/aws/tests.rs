//! Whole searches, with the variables and files that machines in AWS have.

use crate::mock_machine::Machine;

const ANYWHERE: &str = "provider=aws tag_key=role tag_value=server";
const IN_IRELAND: &str = "provider=aws tag_key=role tag_value=server region=eu-west-1";
const VARIABLES: &str = "AWS_ACCESS_KEY_ID=ENV AWS_SECRET_ACCESS_KEY=hush";
const FOUND: &str = "<r><reservationSet><item><instancesSet><item>\
    <privateIpAddress>10.0.0.1</privateIpAddress>\
    </item></instancesSet></item></reservationSet></r>";
const NOTHING: &str = "<r/>";
const IN_FRANKFURT: &str = r#"{"region": "eu-central-1"}"#;
const MACHINE_KEYS: &str = r#"{"AccessKeyId": "MACHINE", "SecretAccessKey": "hush"}"#;

fn keys(id: &str) -> String {
    format!("aws_access_key_id = {id}\naws_secret_access_key = hush\n")
}

fn assumed(id: &str) -> String {
    format!("<r><AccessKeyId>{id}</AccessKeyId><SecretAccessKey>hush</SecretAccessKey></r>")
}

#[tokio::test]
async fn a_configured_region_with_servers_needs_no_metadata() {
    for (variables, region) in [
        ("AWS_REGION=a AWS_DEFAULT_REGION=b", "a"),
        ("AWS_DEFAULT_REGION=b", "b"),
        ("AWS_REGION=", "c"),
    ] {
        let mut machine = Machine::start(ANYWHERE).await;
        machine.write(".aws/config", "[default]\nregion = c\ns3 =\n  region = d");
        machine.export(&format!("{VARIABLES} {variables}"));
        let attempt = machine.search(&[FOUND]).await;
        attempt.assert_found("");
        attempt.assert_sent(0, &format!("/{region}/ec2/"));
    }
}

#[tokio::test]
async fn the_region_of_the_instance_follows_one_without_servers() {
    let mut machine = Machine::start(ANYWHERE).await;
    machine.export(&format!("{VARIABLES} AWS_DEFAULT_REGION=us-east-1"));
    for first in [NOTHING, "403", "502", "not XML"] {
        let attempt = machine.search(&[first, "token", IN_FRANKFURT, FOUND]).await;
        attempt.assert_found("us-east-1 (from AWS_DEFAULT_REGION), so it also tries");
        attempt.assert_sent(3, "/eu-central-1/ec2/");
    }
    let attempt = machine
        .search(&[NOTHING, "token", IN_FRANKFURT, NOTHING])
        .await;
    let start = "in the region us-east-1 (from AWS_DEFAULT_REGION) and this machine's region \
        eu-central-1: no running machine";
    assert!(attempt.result.starts_with(start), "{}", attempt.result);
}

#[tokio::test]
async fn errors_name_the_region_and_where_it_comes_from() {
    let mut machine = Machine::start(ANYWHERE).await;
    machine.export(VARIABLES);
    machine.write(".aws/config", "[default]\nregion = c");
    let attempt = machine.search(&[NOTHING, "404", "404"]).await;
    let start = "in the region c (from region in the AWS profile \"default\"): no running machine";
    assert!(attempt.result.starts_with(start), "{}", attempt.result);

    let mut machine = Machine::start(IN_IRELAND).await;
    machine.export(VARIABLES);
    let attempt = machine.search(&["403"]).await;
    assert!(
        attempt
            .result
            .starts_with("in the region eu-west-1: the credentials are invalid")
    );
}

#[tokio::test]
async fn a_missing_token_points_at_the_hop_limit() {
    for (entry, variables, responses) in [
        (ANYWHERE, "", &["400", "401"][..]),
        (IN_IRELAND, "", &["400", "401"]),
        (IN_IRELAND, "AWS_EC2_METADATA_V1_DISABLED=true", &["400"]),
    ] {
        let mut machine = Machine::start(entry).await;
        machine.export(variables);
        let error = machine.search(responses).await.result;
        assert!(
            error.contains("IMDSv2") && error.contains("hop limit"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn the_error_of_the_first_search_keeps_its_region() {
    let mut machine = Machine::start(ANYWHERE).await;
    machine.export("AWS_DEFAULT_PROFILE=a");
    let profiles = format!(
        "[profile a]\nregion = a\n{0}\n[default]\nregion = b\n{0}",
        keys("ID")
    );
    machine.write(".aws/config", &profiles);
    let attempt = machine
        .search(&[NOTHING, "404", "404", NOTHING, "404", "404"])
        .await;
    attempt.assert_sent(3, "/b/ec2/");
    assert!(
        attempt.result.starts_with("in the region a "),
        "{}",
        attempt.result
    );
}

#[tokio::test]
async fn an_empty_tag_value_is_sent() {
    let mut machine = Machine::start(r#"provider=aws region=a tag_key=server tag_value="""#).await;
    machine.export(VARIABLES);
    let attempt = machine.search(&[FOUND]).await;
    assert!(
        attempt.requests[0]
            .body
            .split('&')
            .any(|field| field == "Filter.1.Value.1=")
    );
}

#[tokio::test]
async fn variables_choose_the_keys() {
    let process = format!("credential_process = echo '{MACHINE_KEYS}'");
    let profiles = format!(
        "[default]\n{}[a]\n{}[c]\nx = y\n[b]\n{process}",
        keys("DEFAULT"),
        keys("A")
    );
    for (variables, id, warning) in [
        ("AWS_DEFAULT_PROFILE=a", "A", ""),
        ("AWS_DEFAULT_PROFILE=a AWS_PROFILE=b", "MACHINE", ""),
        (
            "AWS_DEFAULT_PROFILE=absent",
            "DEFAULT",
            "AWS_DEFAULT_PROFILE: there is no AWS profile",
        ),
        ("AWS_ACCESS_KEY=OLD AWS_SECRET_KEY=hush", "OLD", ""),
        (
            "AWS_SECRET_ACCESS_KEY=hush",
            "DEFAULT",
            "it needs both AWS_ACCESS_KEY_ID and",
        ),
        (
            "AWS_ROLE_ARN=arn",
            "DEFAULT",
            "it needs both AWS_ROLE_ARN and",
        ),
        ("AWS_DEFAULT_PROFILE=c", "DEFAULT", ""),
    ] {
        let mut machine = Machine::start(IN_IRELAND).await;
        machine.write("keys", &profiles);
        machine.export(&format!("AWS_SHARED_CREDENTIALS_FILE=~/keys {variables}"));
        let attempt = machine.search(&[FOUND]).await;
        attempt.assert_found(warning);
        attempt.assert_sent(0, &format!("Credential={id}/"));
    }
}

#[tokio::test]
async fn a_setting_without_effect_is_named_and_does_not_fail_the_search() {
    for (variables, profile, warning) in [
        (
            "AWS_PROFILE=absent",
            "",
            "AWS_PROFILE: there is no AWS profile named \"absent\"",
        ),
        (
            "AWS_PROFILE=default",
            "sso_session = a\ncredential_process = exit 1",
            "",
        ),
        ("AWS_CONFIG_FILE=~/.aws", "", "AWS_CONFIG_FILE: cannot read"),
        ("AWS_CA_BUNDLE=~/absent", "", "ignores AWS_CA_BUNDLE"),
        (
            "AWS_CREDENTIAL_FILE=hush",
            "",
            "ignores AWS_CREDENTIAL_FILE",
        ),
        (
            "",
            "ca_bundle = ~/absent",
            "ignores ca_bundle in the AWS profile \"default\"",
        ),
        (
            "",
            "sts_regional_endpoints = legacy",
            "ignores sts_regional_endpoints",
        ),
        ("AWS_MAX_ATTEMPTS=1", "", "ignores AWS_MAX_ATTEMPTS"),
        (
            "AWS_METADATA_SERVICE_TIMEOUT=1",
            "",
            "ignores AWS_METADATA_SERVICE_TIMEOUT",
        ),
        (
            "",
            "retry_mode = adaptive",
            "ignores retry_mode in the AWS profile",
        ),
        (
            "",
            "metadata_service_num_attempts = 5",
            "ignores metadata_service_num_attempts",
        ),
        ("", "endpoint_url = http://s3.test", "ignores endpoint_url"),
        (
            "",
            "role_arn = arn\ncredential_source = Environment",
            "ignores role_arn",
        ),
    ] {
        let mut machine = Machine::start(IN_IRELAND).await;
        machine.write(".aws/config", &format!("[default]\n{profile}"));
        machine.export(&format!("{VARIABLES} {variables}"));
        machine.search(&[FOUND]).await.assert_found(warning);
    }
}

#[tokio::test]
async fn the_role_of_the_instance_follows_an_unusable_profile() {
    for (profile, warning) in [
        ("sso_session = company", "sso_session is not supported"),
        ("login_session = arn", "login_session is not supported"),
        (
            "aws_secret_access_key = hush",
            "it needs both aws_access_key_id and",
        ),
        ("web_identity_token_file = token", "it needs role_arn"),
        (
            "role_arn = arn\nsource_profile = absent",
            "no AWS profile named \"absent\"",
        ),
        ("role_arn = arn\nsource_profile = default", "in a circle"),
    ] {
        let machine = Machine::start(IN_IRELAND).await;
        machine.write(".aws/config", &format!("[default]\n{profile}"));
        let attempt = machine
            .search(&["token", "role", MACHINE_KEYS, FOUND])
            .await;
        attempt.assert_found(warning);
        attempt.assert_sent(3, "Credential=MACHINE/");
    }
}

#[tokio::test]
async fn a_chain_of_roles_is_assumed_from_its_source() {
    let machine = Machine::start(IN_IRELAND).await;
    let profiles = format!(
        "[default]\nrole_arn = outer\nsource_profile = b\nexternal_id = x\nmfa_serial = m\n\
         [profile b]\nrole_arn = inner\nsource_profile = c\n[profile c]\n{}",
        keys("SOURCE")
    );
    machine.write(".aws/config", &profiles);
    let attempt = machine
        .search(&[&assumed("INNER"), &assumed("OUTER"), FOUND])
        .await;
    attempt.assert_found("ignores mfa_serial");
    attempt.assert_sent(0, "Credential=SOURCE/");
    attempt.assert_sent(0, "RoleArn=inner");
    attempt.assert_sent(1, "Credential=INNER/");
    attempt.assert_sent(1, "ExternalId=x&Version=2011-06-15&RoleArn=outer");
    attempt.assert_sent(2, "Credential=OUTER/");

    let error = machine.search(&["403"]).await.result;
    assert!(
        error.contains("lack the permission sts:AssumeRole"),
        "{error}"
    );
}

#[tokio::test]
async fn credential_source_prefers_the_instance_to_the_container() {
    let mut machine = Machine::start(IN_IRELAND).await;
    machine.export(&format!(
        "AWS_CONTAINER_CREDENTIALS_FULL_URI={}/task",
        machine.cloud.url
    ));
    let profile = "[default]\nrole_arn = arn\ncredential_source = Ec2InstanceMetadata";
    machine.write(".aws/config", profile);
    let attempt = machine
        .search(&["token", "role", MACHINE_KEYS, &assumed("ROLE"), FOUND])
        .await;
    attempt.assert_found("");
    attempt.assert_sent(0, "PUT /latest/api/token ");
    attempt.assert_sent(4, "Credential=ROLE/");
}

#[tokio::test]
async fn a_failed_credential_process_fails_the_search() {
    let profiles = "[default]\ncredential_process = echo hush; exit 3\n\
        [a]\ncredential_process = echo hush\n[b]\nrole_arn = arn\nsource_profile = a";
    for (variables, expected) in [
        ("", "\"default\" failed: exit status: 3"),
        (
            "AWS_PROFILE=a",
            "\"a\" failed: its output is not JSON with keys",
        ),
        (
            "AWS_PROFILE=b",
            "\"a\" failed: its output is not JSON with keys",
        ),
    ] {
        let mut machine = Machine::start(IN_IRELAND).await;
        machine.write(".aws/config", profiles);
        machine.export(variables);
        let error = machine.search(&[]).await.result;
        let start = "in the region eu-west-1: credential_process of the AWS profile";
        assert_eq!(error, format!("{start} {expected}"));
    }
}

#[tokio::test]
async fn an_unusable_profile_in_aws_default_profile_is_skipped() {
    let mut machine = Machine::start(IN_IRELAND).await;
    machine.export("AWS_DEFAULT_PROFILE=a");
    machine.write(".aws/config", "[profile a]\ncredential_process = exit 3");
    machine
        .search(&["token", "role", MACHINE_KEYS, FOUND])
        .await
        .assert_found("exit status: 3");
    machine.write(
        ".aws/credentials",
        &format!("[default]\n{}", keys("DEFAULT")),
    );
    machine
        .search(&[FOUND])
        .await
        .assert_sent(0, "Credential=DEFAULT/");
}

#[tokio::test]
async fn a_role_is_assumed_in_the_region_of_the_instance_if_the_other_fails() {
    let machine = Machine::start(ANYWHERE).await;
    let role = "[default]\nregion = auto\nrole_arn = arn\nsource_profile = default";
    machine.write(".aws/config", &format!("{role}\n{}", keys("SOURCE")));
    let attempt = machine
        .search(&["502", "token", IN_FRANKFURT, &assumed("ROLE"), FOUND])
        .await;
    attempt.assert_found("so it also tries");
    attempt.assert_sent(3, "/eu-central-1/sts/");
    attempt.assert_sent(4, "/eu-central-1/ec2/");
}

#[tokio::test]
async fn an_outage_changes_neither_the_account_nor_the_region_of_aws_region() {
    let mut machine = Machine::start(ANYWHERE).await;
    machine.export("AWS_REGION=us-east-1 AWS_ROLE_ARN=arn AWS_WEB_IDENTITY_TOKEN_FILE=~/absent");
    assert!(machine.search(&[]).await.result.contains("cannot read"));
    machine.export(VARIABLES);
    assert!(machine.search(&["502"]).await.result.contains("status 502"));
}

#[tokio::test]
async fn a_region_of_another_store_is_not_waited_for() {
    let mut machine = Machine::start(ANYWHERE).await;
    machine.export(VARIABLES);
    machine.export("AWS_REGION=auto");
    let attempt = machine.search(&["502", "token", IN_FRANKFURT, FOUND]).await;
    attempt.assert_found("so it also tries");
}

#[tokio::test]
async fn a_profile_waits_for_its_token_file() {
    let machine = Machine::start(IN_IRELAND).await;
    machine.write(
        ".aws/config",
        "[default]\nrole_arn = arn\nweb_identity_token_file = ~/absent",
    );
    let attempt = machine.search(&[]).await;
    assert!(attempt.result.contains("cannot read"), "{}", attempt.result);
}

#[tokio::test]
async fn credentials_that_may_be_for_another_program_give_way_if_they_find_nothing() {
    let mut machine = Machine::start(IN_IRELAND).await;
    machine.export("AWS_ACCESS_KEY=OTHER AWS_SECRET_KEY=hush");
    for first in ["403", NOTHING] {
        let attempt = machine
            .search(&[first, "token", "role", MACHINE_KEYS, FOUND])
            .await;
        attempt.assert_found("without AWS_ACCESS_KEY, AWS_SECRET_KEY");
        attempt.assert_sent(4, "Credential=MACHINE/");
    }
    assert!(machine.search(&["502"]).await.result.contains("status 502"));
}
