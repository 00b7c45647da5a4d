//! A stand-in for Firecracker, for machines without KVM. It checks requests against the API of Firecracker 1.17, and
//! emulates the machine that they describe. Needs `qemu-system-x86_64` and `setpriv`.
//!
//! It knows only the requests that Icefield makes. As with Firecracker 1.16, the kernel must be uncompressed, and the machine has a
//! keyboard controller but no power management: a guest that powers off only halts. Unlike there, its devices are on a PCI bus.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{self, Sender};
use std::thread;

use serde_json::{Value, json};

/// The type of a field.
#[derive(Debug)]
enum Kind {
    Text,
    /// The path of an existing file.
    File,
    Flag,
    Object,
    /// An integer between two inclusive bounds.
    Integer(u64, u64),
    OneOf(&'static [&'static str]),
}

/// The body of a `PUT` request.
struct Resource {
    /// The first segment of the path.
    name: &'static str,
    /// The field that the second segment of the path repeats.
    id: Option<&'static str>,
    required: &'static [&'static str],
    fields: &'static [(&'static str, Kind)],
}

const RESOURCES: &[Resource] = &[
    Resource {
        name: "machine-config",
        id: None,
        required: &["mem_size_mib", "vcpu_count"],
        fields: &[
            ("vcpu_count", Kind::Integer(1, 32)),
            ("mem_size_mib", Kind::Integer(1, u64::MAX)),
            ("smt", Kind::Flag),
            ("track_dirty_pages", Kind::Flag),
            ("huge_pages", Kind::OneOf(&["None", "Transparent", "2M"])),
            ("cpu_template", Kind::OneOf(&["C3", "T2", "T2S", "T2CL", "T2A", "V1N1", "None"])),
        ],
    },
    Resource {
        name: "boot-source",
        id: None,
        required: &["kernel_image_path"],
        fields: &[("kernel_image_path", Kind::File), ("initrd_path", Kind::File), ("boot_args", Kind::Text)],
    },
    Resource {
        name: "drives",
        id: Some("drive_id"),
        // Only drives that another process serves can do without a path, and the stand-in has none.
        required: &["drive_id", "is_root_device", "path_on_host"],
        fields: &[
            ("drive_id", Kind::Text),
            ("path_on_host", Kind::File),
            ("is_root_device", Kind::Flag),
            ("is_read_only", Kind::Flag),
            ("partuuid", Kind::Text),
            ("cache_type", Kind::OneOf(&["Unsafe", "Writeback"])),
            ("io_engine", Kind::OneOf(&["Sync", "Async"])),
            ("rate_limiter", Kind::Object),
        ],
    },
    Resource {
        name: "network-interfaces",
        id: Some("iface_id"),
        required: &["host_dev_name", "iface_id"],
        fields: &[
            ("iface_id", Kind::Text),
            ("host_dev_name", Kind::Text),
            ("guest_mac", Kind::Text),
            ("mtu", Kind::Integer(68, 65535)),
            ("rx_rate_limiter", Kind::Object),
            ("tx_rate_limiter", Kind::Object),
        ],
    },
    Resource { name: "entropy", id: None, required: &[], fields: &[("rate_limiter", Kind::Object)] },
    Resource {
        name: "actions",
        id: None,
        required: &["action_type"],
        fields: &[("action_type", Kind::OneOf(&["FlushMetrics", "InstanceStart", "SendCtrlAltDel"]))],
    },
];

impl Kind {
    fn allows(&self, value: &Value) -> bool {
        match self {
            Self::Text => value.is_string(),
            Self::File => value.as_str().is_some_and(|path| Path::new(path).exists()),
            Self::Flag => value.is_boolean(),
            Self::Object => value.is_object(),
            Self::Integer(least, most) => value.as_u64().is_some_and(|number| (*least..=*most).contains(&number)),
            Self::OneOf(words) => value.as_str().is_some_and(|word| words.contains(&word)),
        }
    }
}

struct Request {
    method: String,
    path: String,
    body: Vec<u8>,
}

impl Request {
    /// Reads the next request of a connection. Returns `None` at its end, and if it does not speak HTTP.
    fn read(reader: &mut impl BufRead) -> Option<Self> {
        let mut lines = reader.by_ref().lines().map_while(Result::ok);
        let first = lines.next()?;
        let mut length = 0;
        for line in lines.take_while(|line| !line.is_empty()) {
            if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse().ok()?;
            }
        }
        let mut body = Vec::new();
        reader.take(length).read_to_end(&mut body).ok()?;
        let mut words = first.split(' ').map(str::to_owned);
        Some(Self { method: words.next()?, path: words.next()?, body })
    }

    /// Checks the request against [`RESOURCES`]. Returns the resource's name and the body, or the fault.
    fn check(&self) -> Result<(&'static str, Value), String> {
        let path = self.path.strip_prefix('/').unwrap_or_default();
        let (name, id) = path.split_once('/').map_or((path, None), |(name, id)| (name, Some(id)));
        let resource = RESOURCES
            .iter()
            .find(|resource| self.method == "PUT" && resource.name == name && resource.id.is_some() == id.is_some())
            .ok_or_else(|| format!("unknown request {} {}", self.method, self.path))?;
        let body: Value = serde_json::from_slice(&self.body).map_err(|error| format!("no JSON: {error}"))?;
        for (field, value) in body.as_object().ok_or("the body is no object")? {
            match resource.fields.iter().find(|(known, _)| known == field) {
                None => return Err(format!("unknown field {field}")),
                Some((_, kind)) if !kind.allows(value) => return Err(format!("{field} is {value}; expected {kind:?}")),
                Some(_) => {}
            }
        }
        if let Some(field) = resource.required.iter().find(|field| body.get(field).is_none()) {
            return Err(format!("missing field {field}"));
        }
        if let Some((field, id)) = resource.id.zip(id) {
            if body[field] != id {
                return Err(format!("{field} differs from the path"));
            }
            if id.is_empty() || !id.chars().all(|letter| letter.is_alphanumeric() || letter == '_') {
                return Err(format!("{field} must consist of letters, digits and underscores"));
            }
        }
        Ok((resource.name, body))
    }
}

/// The consequence of an accepted request.
#[derive(Debug, PartialEq, Eq)]
enum Effect {
    Nothing,
    Start,
    PressKeys,
}

/// The machine as the requests so far describe it.
#[derive(Default)]
struct Description {
    /// The resource's name, the path and the latest body of each part, in the order of their first requests.
    parts: Vec<(&'static str, String, Value)>,
}

impl Description {
    /// Checks a request, also against the machine's state, and records it.
    fn accept(&mut self, request: &Request, is_running: bool) -> Result<Effect, String> {
        let (name, body) = request.check()?;
        let has_other_root = self.parts.iter().any(|(_, path, part)| *path != request.path && is_root(part));
        match (body["action_type"].as_str(), is_running) {
            (None | Some("InstanceStart"), true) => Err("not allowed after the start".into()),
            (Some("InstanceStart"), false) if self.all("boot-source").next().is_none() => Err("no kernel".into()),
            (Some("InstanceStart"), false) if !self.all("boot-source").all(has_elf_kernel) => {
                Err("Invalid Elf magic number".into())
            }
            (Some("InstanceStart"), false) => Ok(Effect::Start),
            (Some(_), false) => Err("not allowed before the start".into()),
            (Some("SendCtrlAltDel"), true) => Ok(Effect::PressKeys),
            (Some(_), true) => Ok(Effect::Nothing),
            (None, false) if is_root(&body) && has_other_root => Err("there is a root device already".into()),
            (None, false) => {
                match self.parts.iter_mut().find(|(_, path, _)| *path == request.path) {
                    Some((_, _, part)) => *part = body,
                    None => self.parts.push((name, request.path.clone(), body)),
                }
                Ok(Effect::Nothing)
            }
        }
    }

    fn all(&self, name: &'static str) -> impl Iterator<Item = &Value> {
        self.parts.iter().filter(move |(kind, ..)| *kind == name).map(|(_, _, body)| body)
    }

    /// Returns the arguments of a QEMU that has its control connection as its standard input.
    fn qemu_arguments(&self) -> Vec<String> {
        const FIXED: &str = "-machine pc,acpi=off -accel tcg,tb-size=64 -cpu max -nodefaults -no-user-config \
            -no-reboot -display none -chardev file,id=console,path=/dev/stdout,append=on -serial chardev:console \
            -chardev socket,id=control,fd=0 -mon chardev=control,mode=control";
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let mut arguments: Vec<String> = FIXED.split(' ').map(str::to_owned).collect();
        let mut add = |option: &str, value: String| arguments.extend([option.to_owned(), value]);
        let size = self.all("machine-config").next().unwrap_or(&Value::Null);
        add("-smp", size["vcpu_count"].as_u64().unwrap_or(1).to_string());
        add("-m", format!("{}M", size["mem_size_mib"].as_u64().unwrap_or(128)));
        let mut drives: Vec<_> = self.all("drives").collect();
        drives.sort_by_key(|drive| !is_root(drive));
        let root = match drives.first().filter(|drive| is_root(drive)) {
            Some(drive) if drive["is_read_only"] == true => "root=/dev/vda ro ",
            Some(_) => "root=/dev/vda rw ",
            None => "",
        };
        for source in self.all("boot-source") {
            add("-kernel", text(&source["kernel_image_path"]));
            if let Some(initrd) = source.get("initrd_path") {
                add("-initrd", text(initrd));
            }
            // An emulated kernel can hang while it measures its clock.
            add("-append", format!("tsc_early_khz=2000000 no_timer_check {root}{}", text(&source["boot_args"])));
        }
        let mut devices = Vec::new();
        for (number, drive) in drives.iter().enumerate() {
            let file = text(&drive["path_on_host"]).replace(',', ",,");
            let read_only = if drive["is_read_only"] == true { "on" } else { "off" };
            add("-drive", format!("id=disk{number},if=none,format=raw,readonly={read_only},file={file}"));
            devices.push(format!("virtio-blk-pci,drive=disk{number}"));
        }
        for (number, interface) in self.all("network-interfaces").enumerate() {
            let tap = text(&interface["host_dev_name"]);
            add("-netdev", format!("tap,id=net{number},ifname={tap},script=no,downscript=no"));
            let address = interface["guest_mac"].as_str().map(|mac| format!(",mac={mac}")).unwrap_or_default();
            devices.push(format!("virtio-net-pci,romfile=,netdev=net{number}{address}"));
        }
        devices.extend(self.all("entropy").map(|_| "virtio-rng-pci".to_owned()));
        // The guest names its disks in this order.
        for device in devices {
            add("-device", device);
        }
        arguments
    }
}

fn is_root(part: &Value) -> bool {
    part["is_root_device"] == true
}

fn has_elf_kernel(source: &Value) -> bool {
    let mut magic = [0; 4];
    let kernel = File::open(source["kernel_image_path"].as_str().unwrap_or_default());
    kernel.and_then(|mut kernel| kernel.read_exact(&mut magic)).is_ok() && magic == *b"\x7fELF"
}

/// A message to the main thread.
enum Event {
    Request(Request, Sender<Result<(), String>>),
    Exit(i32),
}

/// Runs the stand-in and returns its exit code. `args` are `--api-sock PATH` and optionally `--level LEVEL`, without the
/// program's name.
pub fn firecracker_main(args: impl Iterator<Item = OsString>) -> i32 {
    run(args).unwrap_or_else(|error| {
        let _ = writeln!(io::stderr(), "firecracker: {error}");
        1
    })
}

fn run(mut args: impl Iterator<Item = OsString>) -> io::Result<i32> {
    const LEVELS: [&str; 7] = ["off", "error", "warn", "warning", "info", "debug", "trace"];
    let mut socket = None;
    while let Some(option) = args.next() {
        match (option.to_str(), args.next()) {
            (Some("--api-sock"), Some(path)) => socket = Some(path),
            (Some("--level"), Some(level)) if LEVELS.iter().any(|known| level.eq_ignore_ascii_case(known)) => {}
            _ => return Err(io::Error::other(format!("wrong option {}", option.display()))),
        }
    }
    let listener = UnixListener::bind(socket.ok_or_else(|| io::Error::other("--api-sock is missing"))?)?;
    let (sender, events) = mpsc::channel();
    let requests = sender.clone();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let requests = requests.clone();
            thread::spawn(move || serve(&stream, &requests));
        }
    });
    let mut description = Description::default();
    let mut control: Option<UnixStream> = None;
    loop {
        let (request, answer) = match events.recv().map_err(io::Error::other)? {
            Event::Request(request, answer) => (request, answer),
            Event::Exit(code) => return Ok(code),
        };
        let effect = description.accept(&request, control.is_some());
        match (&effect, &mut control) {
            (Ok(Effect::Start), _) => control = Some(start(&description, sender.clone())?),
            (Ok(Effect::PressKeys), Some(control)) => {
                let keys = ["ctrl", "alt", "delete"].map(|key| json!({"type": "qcode", "data": key}));
                // QEMU may have just exited.
                let _ = writeln!(control, "{}", json!({"execute": "send-key", "arguments": {"keys": keys}}));
            }
            _ => {}
        }
        let _ = answer.send(effect.map(drop));
    }
}

/// Serves one connection.
fn serve(mut stream: &UnixStream, events: &Sender<Event>) -> Option<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let (sender, answer) = mpsc::channel();
        events.send(Event::Request(Request::read(&mut reader)?, sender)).ok()?;
        let response = match answer.recv().ok()? {
            Ok(()) => "HTTP/1.1 204 No Content\r\n\r\n".to_owned(),
            Err(fault) => {
                let body = json!({"fault_message": fault}).to_string();
                let head = "HTTP/1.1 400 Bad Request\r\nContent-Type: application/json";
                format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
            }
        };
        stream.write_all(response.as_bytes()).ok()?;
    }
}

/// Starts QEMU, which dies with the calling thread, and returns its control connection once it has loaded the kernel.
fn start(description: &Description, events: Sender<Event>) -> io::Result<UnixStream> {
    let (mut control, theirs) = UnixStream::pair()?;
    writeln!(control, r#"{{"execute":"qmp_capabilities"}}"#)?;
    let mut replies = BufReader::new(control.try_clone()?);
    let mut qemu = Command::new("setpriv")
        .args(["--pdeathsig", "KILL", "qemu-system-x86_64"])
        .args(description.qemu_arguments())
        .stdin(OwnedFd::from(theirs))
        .spawn()?;
    // The greeting, and the reply to the first command.
    replies.by_ref().lines().take(2).for_each(drop);
    thread::spawn(move || {
        let _ = io::copy(&mut replies, &mut io::sink());
        events.send(Event::Exit(qemu.wait().ok().and_then(|status| status.code()).unwrap_or(1)))
    });
    Ok(control)
}

#[cfg(test)]
mod tests;
