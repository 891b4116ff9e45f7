//! A source whose only server starts from an older copy of its data directory.

use super::*;
use crate::stop;
use crate::upgrades::copy_tree;

#[test]
#[ignore = "restarts the primary twice, and waits for the copies each time"]
fn a_copy_names_the_writes_that_its_source_has_lost_and_gets_the_new_ones() {
    let config = format!(r#"{SECONDARY} kv_replication = {{ "app/" = "dc1" }}"#);
    let Sites {
        folder,
        home,
        far,
        home_command,
        ..
    } = Sites::start("dc2", &config);
    let data = folder.path().join("home");
    let image = folder.path().join("image");
    let revoked = Token::create(home.http);
    eventually(home.http, "root", "PUT", "/v1/kv/app/color", "blue");
    stop(home);
    copy_tree(&data, &image);

    let home = home_command.start().unwrap();
    revoked.await_state(far.http, true);
    eventually(home.http, "root", "PUT", "/v1/kv/app/color", "red");
    revoked.delete(home.http);
    await_text(far.http, "root", "/v1/kv/app/color?raw", "red");
    revoked.await_state(far.http, false);
    stop(home);
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&image, &data).unwrap();

    // The new writes reuse the indexes of the lost ones before the copy sees any of them.
    far.process.pause().unwrap();
    let home = home_command.start().unwrap();
    eventually(home.http, "root", "PUT", "/v1/kv/app/size", "large");
    for number in 0..30 {
        eventually(
            home.http,
            "root",
            "PUT",
            "/v1/kv/other",
            &number.to_string(),
        );
    }
    far.process.signal(Signal::CONT).unwrap();
    await_text(far.http, "root", "/v1/kv/app/size?raw", "large");
    await_text(far.http, "root", "/v1/operator/copies", r#""Count":2"#);
    await_text(far.http, "root", "/v1/kv/app/color?raw", "red");
    assert!(!revoked.works(far.http));
}
