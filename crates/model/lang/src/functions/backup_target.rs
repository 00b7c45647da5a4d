use icefield_spec::{BackupTarget, SecretName};

use super::{Function, Outcome};
use crate::arg::Arg;
use crate::call::Call;
use crate::component::Component;
use crate::docs::{FunctionDoc, optional, optional_positional, positional, required};

pub(crate) static S3_TARGET: Function = Function {
    doc: FunctionDoc {
        name: "s3_target",
        summary: "A bucket of an S3-compatible store, for backup(). Its secrets are in the namespace of the volume's service; for \
         cluster(), they have none.",
        parameters: &[
            positional(
                "url",
                "\"https://s3.example.com/bucket/prefix\"",
                "The endpoint, the bucket and an optional prefix.",
            ),
            required("access_key", "secret(\"s3-id\")", "The secret with the access key ID."),
            required("secret_key", "secret(\"s3-key\")", "The secret with the secret access key."),
            optional("region", "\"eu-central-1\"", "None", "The bucket's region, if the store needs it."),
        ],
        example: "offsite = s3_target(\"https://s3.example.com/backups\", access_key = secret(\"s3-id\"), secret_key = secret(\"s3-key\"))",
    },
    call: |call| {
        let url = call.field("url", without_trailing_slash);
        let access_key = call.field("access_key", secret);
        let secret_key = call.field("secret_key", secret);
        let region = call.field("region", |arg| arg.text());
        let (Some(url), Some(access_key), Some(secret_key)) = (url, access_key, secret_key) else {
            return Outcome::Invalid;
        };
        outcome(call, BackupTarget::S3 { url, access_key, secret_key, region })
    },
};

pub(crate) static SFTP_TARGET: Function = Function {
    doc: FunctionDoc {
        name: "sftp_target",
        summary: "A directory on an SFTP server, for backup(). For the backups of the control plane, the servers need ssh.",
        parameters: &[
            positional(
                "location",
                "\"backup@vault.example.com:/srv/backups\"",
                "The user, the server and the directory.",
            ),
            required(
                "private_key",
                "secret(\"sftp-key\")",
                "The secret with the user's private key, without a passphrase.",
            ),
            required("host_key", "\"ssh-ed25519 AAAAC3Nz\"", "The server's public key. No other is accepted."),
            optional("port", "23", "22", "The server's port."),
        ],
        example: "vault = sftp_target(\"backup@10.0.0.9:/srv/backups\", private_key = secret(\"sftp-key\"), host_key = \"ssh-ed25519 AAAAC3Nz\")",
    },
    call: |call| {
        let location = call.field("location", sftp_location);
        let private_key = call.field("private_key", secret);
        let host_key = call.field("host_key", |arg| arg.text());
        let port = call.field_or("port", 22, |arg| arg.integer(1, u16::MAX.into()));
        let (Some([user, host, path]), Some(private_key), Some(host_key)) = (location, private_key, host_key) else {
            return Outcome::Invalid;
        };
        // The line of a `.pub` file ends in a comment.
        let host_key = host_key.split_whitespace().take(2).collect::<Vec<_>>().join(" ");
        outcome(call, BackupTarget::Sftp { user, host, port, path, private_key, host_key })
    },
};

pub(crate) static DIRECTORY_TARGET: Function = Function {
    doc: FunctionDoc {
        name: "directory_target",
        summary: "A directory on the servers, such as a network mount or a second disk, for backup(). Volumes in a namespace can use it \
         only as the cluster's target.",
        parameters: &[positional(
            "path",
            "\"/mnt/backups\"",
            "The absolute path. All servers must see the same files there.",
        )],
        example: "volumes = {\"data\": volume(backup = backup(target = directory_target(\"/mnt/backups\")))}",
    },
    call: |call| match call.field("path", without_trailing_slash) {
        Some(path) => outcome(call, BackupTarget::Directory { path }),
        None => Outcome::Invalid,
    },
};

pub(crate) static NODE_TARGET: Function = Function {
    doc: FunctionDoc {
        name: "node_target",
        summary: "The disk of another node, for the backup() of a volume.",
        parameters: &[optional_positional(
            "node",
            "\"n2\"",
            "None",
            "The node. Without it, the cluster chooses one. Volumes in a namespace cannot name one.",
        )],
        example: "volumes = {\"data\": volume(backup = backup(target = node_target()))}",
    },
    call: |call| {
        let node = call.field("node", |arg| arg.name());
        outcome(call, BackupTarget::Node { node })
    },
};

/// Reads the argument `target` of a backup policy.
pub(super) fn target(arg: &Arg<'_, '_>) -> Option<BackupTarget> {
    arg.component("s3_target(), sftp_target(), directory_target() or node_target()", |component| match component {
        Component::BackupTarget(target) => Some(target),
        _ => None,
    })
}

fn outcome<'v>(call: &Call<'_, 'v>, target: BackupTarget) -> Outcome<'v> {
    Outcome::component(call.if_valid(Some(Component::BackupTarget(target))))
}

fn secret(arg: &Arg<'_, '_>) -> Option<SecretName> {
    arg.component("a call to secret()", super::secret::secret)
}

fn without_trailing_slash(arg: &Arg<'_, '_>) -> Option<String> {
    Some(arg.text()?.trim_end_matches('/').to_owned())
}

/// Splits `user@host:path`. An IPv6 address is in brackets.
fn sftp_location(arg: &Arg<'_, '_>) -> Option<[String; 3]> {
    let text = without_trailing_slash(arg)?;
    let parts = text.split_once('@').and_then(|(user, rest)| {
        let (host, path) = match rest.strip_prefix('[') {
            Some(rest) => rest.split_once("]:")?,
            None => rest.split_once(':')?,
        };
        Some([user, host, path].map(str::to_owned))
    });
    parts.or_else(|| arg.reject("invalid SFTP location", "write it like \"user@host:/path\"".to_owned()))
}
