//! Kernels and root file systems for microVMs. Needs Debian's `apt-get` with its package lists, and a static
//! `/bin/busybox`. Every function panics if it fails.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::busybox::{BUSYBOX, applets};

/// The modules that a guest loads, if its kernel has them as modules. Ext4 needs `crc32c_generic` without declaring it.
const MODULES: &str =
    "virtio_mmio virtio_pci virtio_blk virtio_net virtio_rng button evdev crc32c_generic ext4 9pnet_virtio 9p";
/// The modules for a PC with bridges, VLANs and gates. A guest loads them if its command line has `modules=network`.
const NETWORK_MODULES: &str =
    "veth 8021q bridge sch_taprio sch_mqprio sch_etf sch_ingress cls_u32 cls_flower act_skbedit";

/// The first program of the initramfs. It is silent unless something fails.
const INIT: &str = r#"#!/bin/sh
set -ef
busybox mount -t proc proc /proc
busybox mount -t sysfs sysfs /sys
busybox mount -t devtmpfs devtmpfs /dev
load() { while read -r module; do busybox insmod "/modules/$module.ko"; done < "/modules/$1"; }
load order
device=/dev/vda access=ro program=/sbin/init
read -r line < /proc/cmdline
for word in $line; do
    case $word in
        root=*) device=${word#*=} ;;
        init=*) program=${word#*=} ;;
        modules=*) load "${word#*=}" ;;
        ro | rw) access=$word ;;
        --) break ;;
    esac
done
if [ "$device" = store ]; then
    busybox mount -t tmpfs -o mode=755 tmpfs /mnt
    busybox mkdir -p /mnt/nix/store /mnt/dev /mnt/proc /mnt/sys /mnt/run /mnt/mnt /mnt/tmp /mnt/etc
    busybox mount -t 9p -o ro,trans=virtio,version=9p2000.L,msize=262144,cache=loose store /mnt/nix/store
else
    tries=0
    while [ ! -b "$device" ] && [ $((tries += 1)) -le 200 ]; do busybox sleep 0.05; done
    busybox mount -t ext4 -o "$access" "$device" /mnt || busybox mount -o "$access" "$device" /mnt
fi
for directory in dev proc sys; do
    if [ -d "/mnt/$directory" ]; then busybox mount -o move "/$directory" "/mnt/$directory"; fi
done
exec busybox switch_root /mnt "$program" "$@"
"#;

/// One of Debian's kernels for amd64, with a small initramfs that follows `root=`, `ro`, `rw` and `init=`.
///
/// Two things make a guest hang without a word on QEMU's `microvm`:
/// - A device on `virtio-mmio-bus.0` gets no interrupts. Without `bus=`, QEMU avoids it, and disks keep their order.
/// - Without KVM, the kernel can fail to measure its clock. Put `tsc_early_khz=2000000` on its command line.
#[derive(Clone, Debug)]
pub struct TestKernel {
    /// The compressed kernel.
    pub kernel: PathBuf,
    /// The uncompressed initramfs.
    pub initrd: PathBuf,
}

impl TestKernel {
    /// Returns the small kernel for clouds, which lacks 9p. The first call downloads it into `cache`.
    pub fn cloud(cache: &Path) -> Self {
        Self::cached(cache, "linux-image-cloud-amd64")
    }

    /// Returns the usual kernel. With `root=store`, its root is a tmpfs with the 9p share `store` at `/nix/store`. Give
    /// it 256 MiB. The first call downloads it into `cache`.
    pub fn generic(cache: &Path) -> Self {
        Self::cached(cache, "linux-image-amd64")
    }

    fn cached(cache: &Path, package: &str) -> Self {
        fs::create_dir_all(cache).expect("cannot create the cache of kernels");
        let cache = cache.canonicalize().expect("cannot find the cache of kernels");
        // A changed recipe must not find the old result.
        let mut recipe = DefaultHasher::new();
        (MODULES, NETWORK_MODULES, INIT).hash(&mut recipe);
        let directory = cache.join(format!("{package}-{:016x}", recipe.finish()));
        let lock = fs::File::create(cache.join(format!("{package}.lock"))).expect("cannot create the cache's lock");
        lock.lock().expect("cannot lock the cache of kernels");
        if !directory.exists() {
            let work = tempfile::tempdir_in(&cache).expect("cannot make a temporary directory");
            build(work.path(), package);
            fs::rename(work.path().join("result"), &directory).expect("cannot move the kernel into the cache");
        }
        Self { kernel: directory.join("kernel"), initrd: directory.join("initrd") }
    }
}

/// Makes `result/kernel` and `result/initrd` in `work`, from the kernel that the metapackage `package` depends on.
fn build(work: &Path, package: &str) {
    let dependencies = shell(work, &format!("LC_ALL=C apt-cache depends {package}"));
    let image = dependencies.split_whitespace().skip(1).find(|word| word.starts_with("linux-image-"));
    let image = image.unwrap_or_else(|| panic!("APT does not know {package}; run `apt-get update`"));
    shell(work, &format!("apt-get -q download {image}; dpkg -x ./*.deb package"));
    shell(work, "mkdir -p result root/modules; cp package/boot/vmlinuz-* result/kernel");
    let found = shell(work, "find package -name '*.ko' -o -name '*.ko.xz'");
    let mut available: BTreeMap<String, &str> = found.lines().map(|path| (module_name(path), path)).collect();
    let root = work.join("root");
    for (list, modules) in [("order", MODULES), ("network", NETWORK_MODULES)] {
        let mut order = String::new();
        for name in modules.split(' ') {
            add_module(work, name, &mut available, &mut order);
        }
        fs::write(root.join("modules").join(list), order).expect("cannot write the list of modules");
    }
    write_busybox_root(&root, INIT);
    shell(&root, &format!("mv sbin/init init; find . | {BUSYBOX} cpio -o -H newc > ../result/initrd"));
}

fn module_name(path: &str) -> String {
    let file = path.rsplit('/').next().unwrap_or(path);
    file.split('.').next().unwrap_or(file).replace('-', "_")
}

/// Moves a module from `available` into the initramfs, and lists it in `order` after its dependencies.
fn add_module(work: &Path, name: &str, available: &mut BTreeMap<String, &str>, order: &mut String) {
    let Some(path) = available.remove(name) else { return };
    let reader = if path.ends_with(".xz") { "xzcat" } else { "cat" };
    let copy = format!("root/modules/{name}.ko");
    shell(work, &format!("{BUSYBOX} {reader} {path} > {copy}"));
    let module = fs::read(work.join(copy)).expect("cannot read a module");
    let dependencies = module.split(|byte| *byte == 0).find_map(|text| text.strip_prefix(b"depends="));
    for dependency in String::from_utf8_lossy(dependencies.unwrap_or_default()).split(',') {
        add_module(work, &module_name(dependency), available, order);
    }
    order.push_str(name);
    order.push('\n');
}

/// Runs a script in `directory` and returns its output.
fn shell(directory: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output().expect("cannot run sh");
    assert!(output.status.success(), "`{script}` failed: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Writes a guest's root with BusyBox in `/bin`, the usual mount points, and the script `init` as `/sbin/init`.
pub fn write_busybox_root(directory: &Path, init: &str) {
    let write = || -> std::io::Result<()> {
        for name in ["dev", "proc", "sys", "run", "mnt", "tmp", "etc"] {
            fs::create_dir_all(directory.join(name))?;
            // Tools that copy only files would lose an empty directory.
            fs::write(directory.join(name).join(".keep"), "")?;
        }
        fs::create_dir_all(directory.join("bin"))?;
        fs::create_dir_all(directory.join("sbin"))?;
        fs::copy(BUSYBOX, directory.join("bin/busybox"))?;
        for link in applets().map(|name| directory.join("bin").join(name)).filter(|link| !link.is_symlink()) {
            symlink("busybox", link)?;
        }
        fs::write(directory.join("sbin/init"), init)?;
        fs::set_permissions(directory.join("sbin/init"), fs::Permissions::from_mode(0o755))
    };
    write().unwrap_or_else(|error| panic!("cannot write a root into {}: {error}", directory.display()));
}
