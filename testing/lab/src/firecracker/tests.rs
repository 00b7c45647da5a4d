use super::*;

fn put(path: &str, body: &str) -> Request {
    let text = format!("PUT {path} HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    Request::read(&mut text.as_bytes()).unwrap()
}

fn drive(id: &str, is_root: bool) -> Request {
    let body = json!({"drive_id": id, "is_root_device": is_root, "path_on_host": "/dev/null", "is_read_only": is_root});
    put(&format!("/drives/{id}"), &body.to_string())
}

#[test]
fn invalid_requests_are_rejected_with_a_reason() {
    for (request, fault) in [
        (put("/disks", "{}"), "unknown request"),
        (put("/drives", "{}"), "unknown request"),
        (Request { method: "POST".into(), ..put("/entropy", "{}") }, "unknown request"),
        (put("/entropy", ""), "no JSON"),
        (put("/entropy", r#"{"rate": 1}"#), "unknown field rate"),
        (put("/machine-config", r#"{"vcpu_count": 1}"#), "missing field mem_size_mib"),
        (put("/machine-config", r#"{"vcpu_count": 33}"#), "expected Integer"),
        (put("/machine-config", r#"{"smt": "yes"}"#), "expected Flag"),
        (put("/boot-source", r#"{"kernel_image_path": "/no/such/file"}"#), "expected File"),
        (put("/actions", r#"{"action_type": "Stop"}"#), "expected OneOf"),
        (Request { path: "/drives/b".into(), ..drive("a", false) }, "differs"),
        (drive("a-b", false), "underscores"),
    ] {
        let found = request.check().unwrap_err();
        assert!(found.contains(fault), "{found}");
    }
}

#[test]
fn requests_must_come_in_order() {
    let mut machine = Description::default();
    let no_elf = put("/boot-source", r#"{"kernel_image_path": "/dev/zero"}"#);
    let kernel = put("/boot-source", r#"{"kernel_image_path": "/proc/self/exe"}"#);
    let start = put("/actions", r#"{"action_type": "InstanceStart"}"#);
    let stop = put("/actions", r#"{"action_type": "SendCtrlAltDel"}"#);
    assert!(machine.accept(&start, false).is_err());
    assert_eq!(machine.accept(&no_elf, false), Ok(Effect::Nothing));
    assert_eq!(machine.accept(&start, false), Err("Invalid Elf magic number".into()));
    assert_eq!(machine.accept(&kernel, false), Ok(Effect::Nothing));
    assert!(machine.accept(&stop, false).is_err());
    assert_eq!(machine.accept(&start, false), Ok(Effect::Start));
    assert!(machine.accept(&kernel, true).is_err());
    assert!(machine.accept(&start, true).is_err());
    assert_eq!(machine.accept(&stop, true), Ok(Effect::PressKeys));
}

#[test]
fn the_only_root_device_comes_first() {
    let mut machine = Description::default();
    for request in [drive("data", false), drive("root", true), drive("root", true)] {
        machine.accept(&request, false).unwrap();
    }
    assert!(machine.accept(&drive("other", true), false).is_err());
    let line = machine.qemu_arguments().join(" ");
    assert!(line.contains("id=disk0,if=none,format=raw,readonly=on") && !line.contains("disk2"), "{line}");
}
