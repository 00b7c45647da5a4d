use std::fmt;
use std::str::FromStr;

use crate::compression::Compression;
use crate::hash::{Hash, InvalidHash};
use crate::signature::{InvalidKey, PublicKey, SecretKey, Signature};
use crate::store_path::{InvalidStorePath, StoreDir, StorePath};

/// The metadata that a cache has for a store path: the text of `HASH.narinfo`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NarInfo {
    /// The store directory of the path and its references.
    pub store_dir: StoreDir,
    /// The store path that this narinfo describes.
    pub path: StorePath,
    /// The URL of its NAR file, relative to the cache.
    pub url: String,
    /// The compression of the NAR file.
    pub compression: Compression,
    /// The hash of the compressed file.
    pub file_hash: Option<Hash>,
    /// The size of the compressed file, in bytes.
    pub file_size: Option<u64>,
    /// The hash of the uncompressed NAR.
    pub nar_hash: Hash,
    /// The size of the uncompressed NAR, in bytes.
    pub nar_size: u64,
    /// The paths that it refers to, sorted. It may refer to itself.
    pub references: Vec<StorePath>,
    /// The derivation that built it, without the store directory.
    pub deriver: Option<StorePath>,
    /// The Nix system that the store path was built for.
    pub system: Option<String>,
    /// Signatures of the path's fingerprint.
    pub signatures: Vec<Signature>,
    /// The content address, if the path's name was computed from its contents.
    pub ca: Option<String>,
}

/// An error parsing a narinfo.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidNarInfo {
    /// A line is not `Name: value`.
    #[error("line {0} is not of the form `Name: value`")]
    Line(usize),
    /// A field is missing.
    #[error("field {0} is missing")]
    Missing(&'static str),
    /// A field occurs twice, though it may occur only once.
    #[error("duplicate field {0}")]
    Duplicate(&'static str),
    /// A size is not a number.
    #[error("{0}: invalid size {1:?}")]
    Size(&'static str, String),
    /// A store path is malformed.
    #[error(transparent)]
    Path(#[from] InvalidStorePath),
    /// A hash is malformed.
    #[error(transparent)]
    Hash(#[from] InvalidHash),
    /// A signature is malformed.
    #[error(transparent)]
    Signature(#[from] InvalidKey),
    /// The NAR URL points outside the cache.
    #[error("invalid NAR URL {0:?}: must be a relative path inside the cache")]
    Url(String),
}

/// The maximum size of a narinfo, in bytes: enough for tens of thousands of references.
pub const MAX_NARINFO_SIZE: usize = 4 << 20;

impl NarInfo {
    /// Returns the text that is signed. It contains the path, the hash and size of its NAR, and its references.
    pub fn fingerprint(&self) -> String {
        let references: Vec<String> = self.references.iter().map(|path| self.store_dir.join(path)).collect();
        let path = self.store_dir.join(&self.path);
        format!("1;{path};{};{};{}", self.nar_hash, self.nar_size, references.join(","))
    }

    /// Signs the path, unless it has a valid signature of the same key.
    pub fn sign(&mut self, key: &SecretKey) {
        let public = key.public();
        let fingerprint = self.fingerprint();
        if !self.signatures.iter().any(|one| public.verifies(&fingerprint, one)) {
            self.signatures.retain(|one| one.key() != public.name());
            self.signatures.push(key.sign(&fingerprint));
        }
    }

    /// True if one of these keys has signed the path.
    pub fn is_signed_by(&self, keys: &[PublicKey]) -> bool {
        let fingerprint = self.fingerprint();
        self.signatures.iter().any(|signature| keys.iter().any(|key| key.verifies(&fingerprint, signature)))
    }

    /// Returns the narinfo for a cache that serves the NAR without compression. Signatures stay valid, because they
    /// cover the NAR and not the compressed file.
    pub(crate) fn unpacked(&self) -> Self {
        Self {
            url: format!("nar/{}.nar?hash={}", self.nar_hash.base32(), self.path.hash()),
            compression: Compression::None,
            file_hash: Some(self.nar_hash),
            file_size: Some(self.nar_size),
            ..self.clone()
        }
    }

    /// Returns the name of the NAR file, if it is in `nar/`, where this cache keeps NARs.
    pub fn file_name(&self) -> Option<&str> {
        let name = self.url.strip_prefix("nar/")?.split('?').next()?;
        is_file_name(name).then_some(name)
    }
}

/// True if `text` is a valid NAR file name, which rules out path traversal.
pub(crate) fn is_file_name(text: &str) -> bool {
    (1..=255).contains(&text.len())
        && !text.starts_with('.')
        && text.bytes().all(|letter| letter.is_ascii_alphanumeric() || b"-._+".contains(&letter))
}

/// True if a string is a URL within a cache: relative, on one line, and without `..`.
fn is_cache_relative_url(url: &str) -> bool {
    (1..=1024).contains(&url.len())
        && url.bytes().all(|letter| letter.is_ascii_graphic())
        && !url.starts_with('/')
        && !url.contains("://")
        && url.split(['/', '?']).all(|part| part != "..")
}

impl fmt::Display for NarInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "StorePath: {}", self.store_dir.join(&self.path))?;
        writeln!(f, "URL: {}", self.url)?;
        writeln!(f, "Compression: {}", self.compression)?;
        if let Some(hash) = self.file_hash {
            writeln!(f, "FileHash: {hash}")?;
        }
        if let Some(size) = self.file_size {
            writeln!(f, "FileSize: {size}")?;
        }
        writeln!(f, "NarHash: {}", self.nar_hash)?;
        writeln!(f, "NarSize: {}", self.nar_size)?;
        write!(f, "References:")?;
        for reference in &self.references {
            write!(f, " {reference}")?;
        }
        // Nix expects a space after the colon even if there are no references.
        writeln!(f, "{}", if self.references.is_empty() { " " } else { "" })?;
        if let Some(deriver) = &self.deriver {
            writeln!(f, "Deriver: {deriver}")?;
        }
        if let Some(system) = &self.system {
            writeln!(f, "System: {system}")?;
        }
        for signature in &self.signatures {
            writeln!(f, "Sig: {signature}")?;
        }
        if let Some(ca) = &self.ca {
            writeln!(f, "CA: {ca}")?;
        }
        Ok(())
    }
}

/// The unparsed field values.
#[derive(Default)]
struct Fields<'a> {
    path: Option<&'a str>,
    url: Option<&'a str>,
    compression: Option<&'a str>,
    file_hash: Option<&'a str>,
    file_size: Option<&'a str>,
    nar_hash: Option<&'a str>,
    nar_size: Option<&'a str>,
    references: Option<&'a str>,
    deriver: Option<&'a str>,
    system: Option<&'a str>,
    ca: Option<&'a str>,
    signatures: Vec<&'a str>,
}

impl<'a> Fields<'a> {
    fn read(text: &'a str) -> Result<Self, InvalidNarInfo> {
        let mut fields = Self::default();
        for (number, line) in (1..).zip(text.lines()) {
            let (name, value) = line
                .split_once(": ")
                .or_else(|| Some((line.strip_suffix(':')?, "")))
                .ok_or(InvalidNarInfo::Line(number))?;
            let (name, field) = match name {
                "StorePath" => ("StorePath", &mut fields.path),
                "URL" => ("URL", &mut fields.url),
                "Compression" => ("Compression", &mut fields.compression),
                "FileHash" => ("FileHash", &mut fields.file_hash),
                "FileSize" => ("FileSize", &mut fields.file_size),
                "NarHash" => ("NarHash", &mut fields.nar_hash),
                "NarSize" => ("NarSize", &mut fields.nar_size),
                "References" => ("References", &mut fields.references),
                "Deriver" => ("Deriver", &mut fields.deriver),
                "System" => ("System", &mut fields.system),
                "CA" => ("CA", &mut fields.ca),
                "Sig" => {
                    fields.signatures.push(value);
                    continue;
                }
                // Newer versions of Nix may write further fields.
                _ => continue,
            };
            if field.replace(value).is_some() {
                return Err(InvalidNarInfo::Duplicate(name));
            }
        }
        Ok(fields)
    }
}

impl FromStr for NarInfo {
    type Err = InvalidNarInfo;

    fn from_str(text: &str) -> Result<Self, InvalidNarInfo> {
        let fields = Fields::read(text)?;
        let need = |name, field: Option<&str>| field.map(str::to_owned).ok_or(InvalidNarInfo::Missing(name));
        let size = |name, text: String| text.parse().map_err(|_| InvalidNarInfo::Size(name, text));
        let whole = need("StorePath", fields.path)?;
        let (dir, path) = whole.rsplit_once('/').ok_or_else(|| InvalidStorePath(whole.clone()))?;
        let url = need("URL", fields.url)?;
        if !is_cache_relative_url(&url) {
            return Err(InvalidNarInfo::Url(url));
        }
        let mut references =
            fields.references.unwrap_or("").split_ascii_whitespace().map(str::parse).collect::<Result<Vec<_>, _>>()?;
        references.sort();
        references.dedup();
        let deriver = fields.deriver.filter(|deriver| !deriver.is_empty() && *deriver != "unknown-deriver");
        Ok(Self {
            store_dir: dir.parse()?,
            path: path.parse()?,
            url,
            // Nix assumes bzip2 if the field is missing.
            compression: fields
                .compression
                .map_or_else(|| Compression::Other("bzip2".into()), |text| text.parse().unwrap_or(Compression::None)),
            file_hash: fields.file_hash.map(str::parse).transpose()?,
            file_size: fields.file_size.map(|text| size("FileSize", text.to_owned())).transpose()?,
            nar_hash: need("NarHash", fields.nar_hash)?.parse()?,
            nar_size: size("NarSize", need("NarSize", fields.nar_size)?)?,
            references,
            deriver: deriver.map(str::parse).transpose()?,
            system: fields.system.map(str::to_owned),
            signatures: fields.signatures.into_iter().map(str::parse).collect::<Result<_, _>>()?,
            ca: fields.ca.filter(|ca| !ca.is_empty()).map(str::to_owned),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A narinfo that the real Nix has written.
    const REAL: &str = "\
StorePath: /nix/store/a14dyi2ck3gzgnlk5718pn8bcrwavq2k-top
URL: nar/199gnwhsrbwq93lv16fixrdfz5xgbsk4diha6ds17l1vqr2yfjmh.nar.xz
Compression: xz
FileHash: sha256:199gnwhsrbwq93lv16fixrdfz5xgbsk4diha6ds17l1vqr2yfjmh
FileSize: 204
NarHash: sha256:1392rgxszyfgnskk4mk2f81hi9xgp99z7qw582zkq7xmf9nih945
NarSize: 208
References: kmmkrxlfw7rbwdnaj9js21xg9m42q8kw-a qvm7gynvc19k0p0509drr7hyipg37wz9-b
CA: text:sha256:1md7nfiwhigx1741y6n0cf0gcznbhhh2d6i5mkrmjhyp6f8389my
";

    #[test]
    fn nix_narinfo_round_trips() {
        let info: NarInfo = REAL.parse().unwrap();
        assert_eq!(info.to_string(), REAL);
        assert_eq!(info.file_name(), Some("199gnwhsrbwq93lv16fixrdfz5xgbsk4diha6ds17l1vqr2yfjmh.nar.xz"));
        assert_eq!(
            info.fingerprint(),
            "1;/nix/store/a14dyi2ck3gzgnlk5718pn8bcrwavq2k-top;\
             sha256:1392rgxszyfgnskk4mk2f81hi9xgp99z7qw582zkq7xmf9nih945;208;\
             /nix/store/kmmkrxlfw7rbwdnaj9js21xg9m42q8kw-a,/nix/store/qvm7gynvc19k0p0509drr7hyipg37wz9-b"
        );
    }

    #[test]
    fn signature_covers_the_fingerprint_fields() {
        let key = SecretKey::generate("k").unwrap();
        let keys = [key.public()];
        let mut info: NarInfo = REAL.parse().unwrap();
        assert!(!info.is_signed_by(&keys));
        info.sign(&key);
        info.sign(&key);
        info.sign(&SecretKey::generate("l").unwrap());
        assert_eq!(info.signatures.len(), 2);
        let read: NarInfo = info.to_string().parse().unwrap();
        assert!(read.is_signed_by(&keys));
        for change in [
            |info: &mut NarInfo| info.nar_size += 1,
            |info: &mut NarInfo| info.nar_hash = Hash::of(b""),
            |info: &mut NarInfo| drop(info.references.pop()),
            |info: &mut NarInfo| info.path = info.references[0].clone(),
        ] {
            let mut changed = info.clone();
            change(&mut changed);
            assert!(!changed.is_signed_by(&keys));
        }
    }

    #[test]
    fn parse_errors_are_reported() {
        let reported = |from: &str, to: &str| REAL.replace(from, to).parse::<NarInfo>().unwrap_err().to_string();
        assert_eq!(reported("NarSize: 208\n", ""), "field NarSize is missing");
        assert_eq!(reported("NarSize: 208", "NarSize: -1"), "NarSize: invalid size \"-1\"");
        assert_eq!(reported("NarSize: 208", "NarSize: 208\nNarSize: 208"), "duplicate field NarSize");
        assert_eq!(reported("Compression: xz", "nonsense"), "line 3 is not of the form `Name: value`");
        assert!(reported("nar/199", "../nar/199").contains("must be a relative path inside the cache"));
        assert!(reported("nar/199", "http://other/nar/199").contains("must be a relative path inside the cache"));
        assert!(reported("qvm7gynvc19k0p0509drr7hyipg37wz9-b", "../../etc").contains("invalid store path"));
        assert!(reported("NarHash: sha256:1", "NarHash: sha256:z").contains("invalid SHA-256 hash"));
    }

    proptest! {
        #[test]
        fn round_trips(
            names in proptest::collection::btree_set("[0-9a-df-np-sv-z]{32}-[a-zA-Z0-9+._?=-]{1,20}", 1..6),
            size in any::<u64>(),
            file in proptest::option::of((any::<u64>(), any::<[u8; 8]>())),
            rest in (any::<bool>(), any::<bool>(), any::<bool>(), 0..3_usize),
            compression in proptest::sample::select(vec!["none", "zstd", "xz", "br"]),
        ) {
            let mut paths: Vec<StorePath> = names.iter().map(|name| name.parse().unwrap()).collect();
            let path = paths.swap_remove(0);
            paths.sort();
            let mut info = NarInfo {
                store_dir: StoreDir::default(),
                deriver: rest.0.then(|| path.clone()),
                path,
                url: "nar/x.nar".into(),
                compression: compression.parse().unwrap(),
                file_hash: file.map(|file| Hash::of(&file.1)),
                file_size: file.map(|file| file.0),
                nar_hash: Hash::of(&size.to_le_bytes()),
                nar_size: size,
                references: paths,
                system: rest.1.then(|| "x86_64-linux".into()),
                signatures: Vec::new(),
                ca: rest.2.then(|| "text:sha256:0".into()),
            };
            for n in 0..rest.3 {
                info.sign(&SecretKey::generate(&format!("k{n}")).unwrap());
            }
            prop_assert_eq!(info.to_string().parse::<NarInfo>().unwrap(), info);
        }

        #[test]
        fn no_text_is_too_strange(text in "(StorePath|URL|NarHash|NarSize|References|Sig|: |\n|[0-9a-z/:.-]{0,40}|\\PC){0,30}") {
            if let Ok(info) = text.parse::<NarInfo>() {
                prop_assert_eq!(info.to_string().parse::<NarInfo>().unwrap(), info);
            }
        }

        /// A mutated narinfo is either rejected or round-trips.
        #[test]
        fn mutated_narinfo_is_rejected_or_round_trips(
            changes in proptest::collection::vec((any::<proptest::sample::Index>(), "[ -~\n\r:/é]{0,3}"), 1..6),
        ) {
            let mut text = format!("{REAL}Sig: k:{}\nSystem: x\n", "A".repeat(86) + "==");
            for (at, letters) in changes {
                let at = at.index(text.len());
                if text.is_char_boundary(at) && text.is_char_boundary(at + 1) {
                    text.replace_range(at..=at, &letters);
                }
            }
            if let Ok(info) = text.parse::<NarInfo>() {
                prop_assert_eq!(info.to_string().parse::<NarInfo>().unwrap(), info);
            }
        }
    }
}
