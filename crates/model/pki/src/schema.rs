//! The JSON Schemas of this crate's types that are serialised as text.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use crate::{Bundle, Chain, Fingerprint, Identity, KeyPin, Revocations, SigningRequest, TokenHash, TokenId};

macro_rules! text {
    ($type:ident, $description:literal $(, $pattern:literal)?) => {
        impl JsonSchema for $type {
            fn schema_name() -> Cow<'static, str> {
                stringify!($type).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!({ "type": "string", $("pattern": $pattern,)? "description": $description })
            }
        }
    };
}

text!(Bundle, "PEM-encoded CA certificates.");
text!(Chain, "A PEM-encoded leaf certificate, followed by its CA certificate.");
text!(Fingerprint, "The SHA-256 hash of a certificate.", "^[0-9a-f]{64}$");
text!(Identity, "A server or a node: node/n1.", "^(server|node)/[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$");
text!(KeyPin, "The SHA-256 hash of a public key, in base64.", "^[A-Za-z0-9+/]{43}=$");
text!(SigningRequest, "A PEM-encoded certificate signing request (PKCS #10).");
text!(TokenId, "The id of a token.", "^[a-z2-7]{8}$");
text!(TokenHash, "The hash of a token's secret.", "^[0-9a-f]{64}$");

impl JsonSchema for Revocations {
    fn schema_name() -> Cow<'static, str> {
        "Revocations".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "object",
            "maxProperties": Revocations::MAX_ENTRIES,
            "additionalProperties": { "type": "integer", "minimum": 0 },
            "description": "Revoked certificates: for each identity (node/n1), those that start at this time or earlier \
                            (milliseconds since 1970, UTC).",
        })
    }
}
