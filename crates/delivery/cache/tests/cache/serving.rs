use std::path::Path;
use std::sync::Arc;

use icefield_cache::{
    Cache, CacheInfo, Directory, Fetcher, Hash, NarInfo, PathHash, PublicKey, SecretKey, Security, Server, StoreDir,
    StorePath,
};
use icefield_client::{Http, HttpOptions};

/// An in-process cache server that shuts down on drop.
pub(crate) struct TestServer {
    pub(crate) url: String,
    _ending: tokio::sync::oneshot::Sender<()>,
}

impl TestServer {
    pub(crate) async fn start(cache: Cache) -> Self {
        Self::secured(cache, Security::Plain).await
    }

    pub(crate) async fn secured(cache: Cache, security: Security) -> Self {
        let server = Server::bind(([127, 0, 0, 1], 0).into(), cache).await.unwrap();
        let scheme = if matches!(security, Security::Plain) { "http" } else { "https" };
        let url = format!("{scheme}://{}", server.address());
        let (ending, ended) = tokio::sync::oneshot::channel::<()>();
        tokio::spawn(server.run_until(security, async {
            drop(ended.await);
        }));
        Self { url, _ending: ending }
    }

    /// Serves a directory.
    pub(crate) async fn directory(path: &Path, store: &StoreDir) -> Self {
        Self::start(cache(Some(directory(path, store)))).await
    }

    pub(crate) async fn get(&self, name: &str) -> reqwest::Response {
        client().get(format!("{}/{name}", self.url)).send().await.unwrap()
    }

    pub(crate) async fn status(&self, name: &str) -> u16 {
        self.get(name).await.status().as_u16()
    }

    /// Returns the body, or an error if it is not complete.
    pub(crate) async fn body(&self, name: &str) -> Result<Vec<u8>, reqwest::Error> {
        let response = client().get(format!("{}/{name}", self.url)).send().await?;
        Ok(response.error_for_status()?.bytes().await?.to_vec())
    }

    pub(crate) async fn narinfo(&self, hash: PathHash) -> Option<NarInfo> {
        let text = self.body(&format!("{hash}.narinfo")).await.ok()?;
        Some(String::from_utf8(text).unwrap().parse().unwrap())
    }
}

pub(crate) fn client() -> reqwest::Client {
    Http::new(HttpOptions::default(), None).client()
}

pub(crate) fn directory(path: &Path, store: &StoreDir) -> Arc<Directory> {
    Arc::new(Directory::open(path, Some(store)).unwrap())
}

pub(crate) fn cache(directory: Option<Arc<Directory>>) -> Cache {
    let info = directory.as_ref().map_or_else(CacheInfo::default, |directory| directory.info().clone());
    Cache { info, directory, ..Cache::default() }
}

/// Returns a cache that fetches missing paths with `fetcher`.
pub(crate) fn fetching(directory: Arc<Directory>, fetcher: Arc<Fetcher>) -> Cache {
    Cache { fetcher: Some(fetcher), ..cache(Some(directory)) }
}

/// A store path that was not made by Nix.
#[derive(Clone)]
pub(crate) struct SamplePath {
    pub(crate) info: NarInfo,
    pub(crate) nar: Vec<u8>,
    /// The NAR, compressed.
    pub(crate) file: Vec<u8>,
}

impl SamplePath {
    /// Creates a path that contains one file with these contents.
    pub(crate) fn new(number: u32, contents: &[u8], references: &[&Self]) -> Self {
        let mut nar = Vec::new();
        for text in [b"nix-archive-1".as_slice(), b"(", b"type", b"regular", b"contents", contents, b")"] {
            nar.extend_from_slice(&(text.len() as u64).to_le_bytes());
            nar.extend_from_slice(text);
            nar.resize(nar.len().next_multiple_of(8), 0);
        }
        let file = zstd::encode_all(nar.as_slice(), 1).unwrap();
        let path: StorePath = format!("{number:0>32}-made-up").parse().unwrap();
        let mut references: Vec<StorePath> = references.iter().map(|other| other.info.path.clone()).collect();
        references.sort();
        let info = NarInfo {
            store_dir: StoreDir::default(),
            path,
            url: format!("nar/{}.nar.zst", Hash::of(&file).base32()),
            compression: icefield_cache::Compression::Zstd,
            file_hash: Some(Hash::of(&file)),
            file_size: Some(file.len() as u64),
            nar_hash: Hash::of(&nar),
            nar_size: nar.len() as u64,
            references,
            deriver: None,
            system: None,
            signatures: Vec::new(),
            ca: None,
        };
        Self { info, nar, file }
    }

    /// Returns the same path with a signature.
    pub(crate) fn signed(mut self, key: &SecretKey) -> Self {
        self.info.sign(key);
        self
    }

    pub(crate) fn hash(&self) -> PathHash {
        self.info.path.hash()
    }

    pub(crate) fn narinfo_name(&self) -> String {
        format!("{}.narinfo", self.hash())
    }

    /// Writes the path into a cache's directory, as Nix would.
    pub(crate) fn write(&self, directory: &Path) {
        std::fs::write(directory.join(&self.info.url), &self.file).unwrap();
        std::fs::write(directory.join(self.narinfo_name()), self.info.to_string()).unwrap();
    }
}

/// Returns bytes that do not compress. The same number gives the same bytes.
pub(crate) fn noise(number: u64, length: usize) -> Vec<u8> {
    let mut state = number.wrapping_mul(2).wrapping_add(1);
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    (0..length.div_ceil(8)).flat_map(|_| next()).take(length).collect()
}

pub(crate) fn key() -> (SecretKey, Vec<PublicKey>) {
    let key = SecretKey::generate("test-1").unwrap();
    let public = key.public();
    (key, vec![public])
}

/// Returns a CA, a certificate that it has issued for 127.0.0.1, and the certificate's key, all as PEM strings.
pub(crate) fn certificates() -> [String; 3] {
    let own = rcgen::KeyPair::generate().unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    let mut ca = rcgen::CertificateParams::new(Vec::<String>::new()).unwrap();
    ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    // Without a name of its own, the CA would have the same name as the certificate, and they would be confused.
    ca.distinguished_name.push(rcgen::DnType::CommonName, "an authority");
    let ca_pem = ca.self_signed(&own).unwrap().pem();
    let issuer = rcgen::Issuer::new(ca, own);
    let leaf = rcgen::CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    [ca_pem, leaf.signed_by(&key, &issuer).unwrap().pem(), key.serialize_pem()]
}
