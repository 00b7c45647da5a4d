use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::UnixStream;

use super::network::Nic;
use super::qemu::SOCKET;
use super::run::volume_disk;
use super::spec::{Disk, Hardware};
use crate::context::Context as _;
use crate::driver::sandbox::run_tool_with_disk_guard;

pub(super) const EXECUTABLE: &str = "firecracker";

/// The copy of the root disk, in the working directory. Firecracker has no copy-on-write overlay.
pub(super) const ROOT_COPY: &str = "root.disk";

/// The timeouts for a Firecracker API request, and for copying the root disk.
const TIMEOUT: Duration = Duration::from_secs(30);
const COPY_TIMEOUT: Duration = Duration::from_secs(600);

/// Returns the command that starts Firecracker.
pub(super) fn command(hardware: &Hardware) -> Command {
    let mut command = Command::new(EXECUTABLE);
    command.env_clear().env("PATH", &hardware.path);
    command.args(["--api-sock", SOCKET, "--level", "Error"]);
    command
}

/// Creates the replica's writable copy of the root disk.
pub(super) fn copy_root(hardware: &Hardware) -> io::Result<()> {
    let Some(Disk::Copy(shared)) = hardware.disks.first() else { return Ok(()) };
    let mut copy = Command::new("cp");
    copy.env_clear().env("PATH", &hardware.path).args(["--reflink=auto", "--sparse=always", "--no-preserve=mode"]);
    run_tool_with_disk_guard(".".as_ref(), copy.arg(shared).arg(ROOT_COPY), COPY_TIMEOUT).context("copy the root disk")
}

/// True if Firecracker accepts requests at `socket`.
pub(super) async fn is_listening(socket: &Path) -> bool {
    UnixStream::connect(socket).await.is_ok()
}

/// Configures and boots the VM through the API at `socket`. It has loaded the uncompressed `kernel` when this returns.
pub(super) async fn boot(
    socket: &Path,
    hardware: &Hardware,
    kernel: &Path,
    identity: &Path,
    nics: &[Nic],
) -> io::Result<()> {
    let put = async |path: &str, body| put(socket, path, body).await;
    put("/machine-config", json!({"vcpu_count": hardware.vcpus, "mem_size_mib": hardware.memory.get() >> 20})).await?;
    let mut source = json!({"kernel_image_path": kernel, "boot_args": hardware.cmdline});
    if let Some(initrd) = &hardware.initrd {
        source["initrd_path"] = json!(initrd);
    }
    put("/boot-source", source).await?;
    for (number, disk) in hardware.disks.iter().enumerate() {
        let (file, is_read_only): (PathBuf, bool) = match disk {
            Disk::ReadOnly(file) => (file.clone(), true),
            Disk::Copy(_) => (ROOT_COPY.into(), false),
            Disk::Identity => (identity.to_owned(), true),
            Disk::Volume(directory, _) => (volume_disk(directory), false),
        };
        // By default, Firecracker ignores the guest's flush requests.
        let cache = if matches!(disk, Disk::Volume(..)) { "Writeback" } else { "Unsafe" };
        let id = format!("disk{number}");
        // For a root device, it would add a `root=` of its own to the kernel's command line.
        let drive = json!({
            "drive_id": id, "path_on_host": file, "is_root_device": false, "is_read_only": is_read_only, "cache_type": cache,
        });
        put(&format!("/drives/{id}"), drive).await?;
    }
    for Nic { tap, mac } in nics {
        let interface = json!({"iface_id": tap, "host_dev_name": tap, "guest_mac": mac});
        put(&format!("/network-interfaces/{tap}"), interface).await?;
    }
    put("/entropy", json!({})).await?;
    put("/actions", json!({"action_type": "InstanceStart"})).await
}

/// Asks the guest to shut down. Firecracker has no ACPI power button, but exits when the guest reboots.
pub(super) async fn shut_down() -> io::Result<()> {
    put(SOCKET.as_ref(), "/actions", json!({"action_type": "SendCtrlAltDel"})).await
}

async fn put(socket: &Path, path: &str, body: Value) -> io::Result<()> {
    let exchange = async {
        let stream = TokioIo::new(UnixStream::connect(socket).await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.map_err(io::Error::other)?;
        tokio::spawn(connection);
        let request = hyper::Request::put(path).header(HOST, "localhost").header(CONTENT_TYPE, "application/json");
        let request = request.body(Full::new(Bytes::from(body.to_string()))).map_err(io::Error::other)?;
        let reply = sender.send_request(request).await.map_err(io::Error::other)?;
        let status = reply.status();
        let body = Limited::new(reply.into_body(), 64 << 10).collect().await.map_err(io::Error::other)?;
        io::Result::Ok((status, body.to_bytes()))
    };
    let answered = tokio::time::timeout(TIMEOUT, exchange).await.map_err(io::Error::from).flatten();
    let (status, body) = answered.context("reach Firecracker")?;
    if status.is_success() {
        return Ok(());
    }
    let fault = serde_json::from_slice::<Value>(&body).ok();
    let reason = fault.as_ref().and_then(|fault| fault["fault_message"].as_str()).unwrap_or(status.as_str());
    Err(io::Error::other(format!("Firecracker rejected {path}: {reason}")))
}
