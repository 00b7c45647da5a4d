//! The HTTP server for the seeds of a directory.
//!
//! `GET /ID/FILE` returns a file of NoCloud or `seed.json`. `DELETE /ID/` says that the machine has joined: every program on it can read
//! the URL in `/proc/cmdline`, so from then on the seed is no longer served. A seed that many machines share stays until its token expires.

use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use icefield_listen::{Host, HttpService, Limits, NewClient, Security};
use parking_lot::{Mutex, MutexGuard};
use tokio::net::TcpListener;

use super::nocloud::Delivery;
use super::{Seed, SeedDirectory};
use crate::system::now;

const LIMITS: Limits = Limits {
    connections: 8_192,
    authentication_timeout: Duration::from_secs(30),
    head_timeout: Duration::from_secs(10),
    head_bytes: 8 << 10,
    headers: 32,
    buffer: 8 << 10,
    write_timeout: Duration::from_secs(10),
    http2: None,
};

/// The minimum interval between rescans of the seed directory.
const RESCAN_INTERVAL: Duration = Duration::from_secs(1);

/// The state of the seed server.
struct SeedServer {
    directory: SeedDirectory,
    index: Mutex<SeedIndex>,
}

#[derive(Default)]
struct SeedIndex {
    /// The names of the seeds by their ids.
    names: HashMap<String, String>,
    /// The earliest time of the next rescan.
    next: Option<Instant>,
}

/// Serves the seeds of `directory` until `end` completes. Seeds can be added and deleted meanwhile.
///
/// # Errors
/// The directory cannot be read.
pub async fn serve(listener: TcpListener, directory: SeedDirectory, end: impl Future<Output = ()>) -> io::Result<()> {
    let server = SeedServer { directory, index: Mutex::default() };
    server.refresh(&mut server.index())?;
    icefield_listen::serve(listener, Security::Plain, LIMITS, Arc::new(SeedHost(Arc::new(server))), end).await;
    Ok(())
}

impl SeedServer {
    fn index(&self) -> MutexGuard<'_, SeedIndex> {
        self.index.lock()
    }

    fn refresh(&self, index: &mut SeedIndex) -> io::Result<()> {
        let began = Instant::now();
        let names = self.directory.names()?.into_iter();
        index.names = names.filter_map(|name| Some((self.directory.read(&name).ok()??.id, name))).collect();
        // Requests for unknown ids must not keep the server reading a large directory.
        index.next = Some(Instant::now() + RESCAN_INTERVAL.max(began.elapsed() * 20));
        Ok(())
    }

    /// Returns the seed with this id, and its name.
    fn find(&self, id: &str) -> Option<(String, Seed)> {
        let mut index = self.index();
        if !index.names.contains_key(id)
            && index.next.is_none_or(|next| next <= Instant::now())
            && let Err(error) = self.refresh(&mut index)
        {
            tracing::warn!("{error}");
        }
        let name = index.names.get(id)?.clone();
        let seed =
            self.directory.read(&name).ok()?.filter(|seed| seed.id == id && !self.directory.is_consumed(&name))?;
        seed.ends.is_none_or(|ends| now() < ends).then_some((name, seed))
    }

    fn respond(&self, method: &Method, path: &str) -> Result<String, StatusCode> {
        let (id, file) = path.trim_start_matches('/').split_once('/').ok_or(StatusCode::NOT_FOUND)?;
        let (name, seed) = self.find(id).ok_or(StatusCode::NOT_FOUND)?;
        if matches!(file, "user-data" | SeedDirectory::JSON) {
            tracing::info!("{file} of {name} requested");
        }
        match (method, file) {
            (&Method::GET, SeedDirectory::JSON) => Ok(seed.to_json()),
            (&Method::GET, _) => seed.nocloud_file(file, Delivery::Fetched).ok_or(StatusCode::NOT_FOUND),
            (&Method::DELETE, "") if seed.node.is_none() => Ok(String::new()),
            (&Method::DELETE, "") => {
                self.directory.consume(&name).map_err(|error| {
                    tracing::error!(%error, "cannot mark the seed of {name} as used");
                    StatusCode::INTERNAL_SERVER_ERROR
                })?;
                tracing::info!("{name} has joined; its seed is no longer served");
                Ok(String::new())
            }
            _ => Err(StatusCode::METHOD_NOT_ALLOWED),
        }
    }
}

struct SeedHost(Arc<SeedServer>);

impl Host for SeedHost {
    type Body = Full<Bytes>;

    fn accept(&self, _: NewClient) -> Option<impl HttpService<Self::Body> + use<>> {
        let server = Arc::clone(&self.0);
        Some(service_fn(move |request: Request<Incoming>| {
            let (status, text) = match server.respond(request.method(), request.uri().path()) {
                Ok(text) => (StatusCode::OK, text),
                Err(status) => (status, String::new()),
            };
            let mut response = Response::new(Full::from(text));
            *response.status_mut() = status;
            std::future::ready(Ok::<_, Infallible>(response))
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seed::nocloud::FILES;
    use crate::seed::tests::sample;

    #[test]
    fn seed_is_consumed_by_joining_not_by_reading() {
        let home = tempfile::tempdir().unwrap();
        let directory = SeedDirectory::new(home.path());
        let own = sample(Some("web-1"), b"a");
        let shared = sample(None, b"a");
        directory.write("web-1", &own, None).unwrap();
        directory.write("web", &shared, None).unwrap();
        assert!(directory.write("web", &own, None).is_err(), "a seed is not overwritten");
        let expired = Seed { ends: Some(now()), ..sample(None, b"a") };
        directory.write("db", &expired, None).unwrap();
        let start = || SeedServer { directory: directory.clone(), index: Mutex::default() };
        let server = start();
        for file in FILES.into_iter().chain(FILES) {
            server.respond(&Method::GET, &format!("/{}/{file}", own.id)).unwrap();
        }
        for path in
            ["/", "/web-1/seed.json", &format!("/{}/../web/seed.json", own.id), &format!("/{}/cidata.img", own.id)]
        {
            assert_eq!(server.respond(&Method::GET, path), Err(StatusCode::NOT_FOUND), "{path}");
        }
        for seed in [&own, &shared] {
            server.respond(&Method::DELETE, &format!("/{}/", seed.id)).unwrap();
        }
        for server in [server, start()] {
            assert!(server.find(&expired.id).is_none());
            let get = |seed: &Seed| server.respond(&Method::GET, &format!("/{}/seed.json", seed.id));
            assert_eq!((get(&own), get(&shared)), (Err(StatusCode::NOT_FOUND), Ok(shared.to_json())));
        }
    }
}
