//! The container image: one layer without a base, with the user and the paths of Consul's image.
//!
//! Source: the OCI Image Format Specification 1.1.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::Result;
use serde_json::{Value, json};

use super::{Release, VERSION, files, put, set_modes, sha256, tool};

/// Mozilla's roots, without any that this machine trusts in addition.
const ROOT_CERTIFICATES: &str = "/usr/share/ca-certificates/mozilla";
const PORTS: [&str; 8] = [
    "8300/tcp", "8301/tcp", "8301/udp", "8302/tcp", "8302/udp", "8500/tcp", "8600/tcp", "8600/udp",
];

pub(super) fn write(release: &Release<'_>) -> Result<()> {
    let work = &release.work;
    let layout = &release.work.join("oci");
    write_layer(release)?;
    let layer_id = format!("sha256:{}", sha256(&fs::read(work.join("layer.tar"))?));
    tool(work, "gzip", &["-n", "layer.tar"])?;
    let (layer, layer_path) = blob(
        layout,
        "layer.v1.tar+gzip",
        fs::read(work.join("layer.tar.gz"))?,
    )?;
    let config = json!({
        "architecture": release.architecture.name,
        "os": "linux",
        "rootfs": { "type": "layers", "diff_ids": [layer_id] },
        "config": {
            "User": "100:1000",
            "Env": ["PATH=/bin"],
            "Entrypoint": ["/bin/docker-entrypoint.sh"],
            "Cmd": ["agent", "-dev", "-client", "0.0.0.0"],
            "WorkingDir": "/consul",
            "Volumes": { "/consul/data": {} },
            "ExposedPorts": PORTS.into_iter().map(|port| (port, json!({}))).collect::<Value>(),
        },
    });
    let (config, config_path) = blob(layout, "config.v1+json", config.to_string().into())?;
    let manifest = json!({ "schemaVersion": 2, "config": config, "layers": [layer] });
    let (mut manifest, _) = blob(layout, "manifest.v1+json", manifest.to_string().into())?;
    let name = format!("tribune:{VERSION}");
    manifest["annotations"] = json!({
        "org.opencontainers.image.ref.name": name,
        // Docker with containerd's store looks an image up by its full name.
        "io.containerd.image.name": format!("docker.io/library/{name}"),
    });
    for (file, content) in [
        ("oci-layout", json!({ "imageLayoutVersion": "1.0.0" })),
        (
            "index.json",
            json!({ "schemaVersion": 2, "manifests": [manifest] }),
        ),
        // For `docker load`.
        (
            "manifest.json",
            json!([{ "Config": config_path, "RepoTags": [name], "Layers": [layer_path] }]),
        ),
    ] {
        put(&layout.join(file), content.to_string())?;
    }
    let out = release.file("oci.tar").display().to_string();
    let content = ["oci-layout", "index.json", "manifest.json", "blobs"];
    tool(
        layout,
        "tar",
        &[["--owner=0", "--group=0", "-cf", &out], content].concat(),
    )
    .map(drop)
}

fn write_layer(release: &Release<'_>) -> Result<()> {
    let root = &release.work.join("layer");
    release.put_program(&root.join("bin/tribune"))?;
    for name in ["bin/consul", "bin/docker-entrypoint.sh"] {
        symlink("tribune", root.join(name))?;
    }
    let roots = files(ROOT_CERTIFICATES.as_ref())?
        .into_iter()
        .map(fs::read_to_string);
    let roots = roots.collect::<Result<Vec<_>, _>>()?.join("\n");
    put(&root.join("etc/ssl/certs/ca-certificates.crt"), roots)?;
    put(
        &root.join("etc/passwd"),
        "root:x:0:0::/:\nconsul:x:100:1000::/consul:\n",
    )?;
    put(&root.join("etc/group"), "root:x:0:\nconsul:x:1000:\n")?;
    put(
        &root.join("usr/share/doc/tribune/copyright"),
        release.licenses,
    )?;
    for folder in ["tmp", "consul/config", "consul/data"] {
        fs::create_dir_all(root.join(folder))?;
    }
    set_modes(root)?;
    tool(root, "chmod", &["1777", "tmp"])?;
    for part in [
        "--owner=0 --group=0 bin etc tmp usr",
        "--owner=100 --group=1000 consul",
    ] {
        let words = ["--numeric-owner", "-rf", "../layer.tar"]
            .into_iter()
            .chain(part.split(' '));
        tool(root, "tar", &words.collect::<Vec<_>>())?;
    }
    Ok(())
}

/// Stores bytes under their hash. Returns their descriptor and their path.
fn blob(layout: &Path, kind: &str, bytes: Vec<u8>) -> Result<(Value, String)> {
    let hash = sha256(&bytes);
    let descriptor = json!({
        "mediaType": format!("application/vnd.oci.image.{kind}"),
        "digest": format!("sha256:{hash}"),
        "size": bytes.len(),
    });
    let path = format!("blobs/sha256/{hash}");
    put(&layout.join(&path), bytes).map(|()| (descriptor, path))
}
