//! Extended attributes, as records of a tar archive.

use std::ffi::CString;
use std::io;
use std::path::Path;

use rustix::fs::{XattrFlags, getxattr, listxattr, lsetxattr};
use rustix::io::Errno;

/// The PAX key prefix for extended attributes, as used by GNU tar and libarchive.
pub(super) const PAX_XATTR_PREFIX: &str = "SCHILY.xattr.";

/// Returns the extended attributes that are safe to copy. Others could grant privileges to whoever runs the file.
pub(super) fn read(path: &Path) -> io::Result<Vec<(String, Vec<u8>)>> {
    let names = match read_with_buffer(|buffer| listxattr(path, buffer)) {
        Err(Errno::NOTSUP) => return Ok(Vec::new()),
        names => names?,
    };
    let names = names.split(|byte| *byte == 0).filter_map(|name| std::str::from_utf8(name).ok());
    let mut attributes = Vec::new();
    for name in names.filter(|name| is_copied(name)) {
        // A PAX key ends at the first `=`. GNU tar has the same escapes.
        let escaped = name.replace('%', "%25").replace('=', "%3D");
        match read_with_buffer(|buffer| getxattr(path, name, buffer)) {
            // It was removed since it was listed.
            Err(Errno::NODATA) => {}
            value => attributes.push((format!("{PAX_XATTR_PREFIX}{escaped}"), value?)),
        }
    }
    Ok(attributes)
}

/// Sets an extended attribute, if it is safe to copy. The file system may not support any.
pub(super) fn write(path: &Path, name: &[u8], value: &[u8]) -> io::Result<()> {
    let Some(name) = std::str::from_utf8(name).ok().filter(|name| is_copied(name)) else { return Ok(()) };
    let Ok(name) = CString::new(name.replace("%3D", "=").replace("%25", "%")) else { return Ok(()) };
    match lsetxattr(path, name.as_c_str(), value, XattrFlags::empty()) {
        Err(Errno::NOTSUP) => Ok(()),
        done => Ok(done?),
    }
}

fn is_copied(name: &str) -> bool {
    name.starts_with("user.") || name.starts_with("system.posix_acl_")
}

/// Calls `read` with a buffer that is large enough.
fn read_with_buffer(mut read: impl FnMut(&mut [u8]) -> Result<usize, Errno>) -> Result<Vec<u8>, Errno> {
    // The kernel returns at most this much.
    let mut buffer = vec![0; 64 << 10];
    let length = read(&mut buffer)?;
    buffer.truncate(length);
    Ok(buffer)
}
