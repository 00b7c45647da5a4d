//! A repository in a bucket.

use std::time::Duration;

use axum::http::header::{CONTENT_LENGTH, RANGE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use data_encoding::{BASE64, HEXLOWER};
use icefield_api::{BackupCause, BackupFailure};
use icefield_client::read_body;
use icefield_pki::no_roots_config;
use reqwest::redirect::Policy;
use reqwest::{Client, RequestBuilder, Url};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action as _, UrlStyle};

use super::request::{FAILURE_HEADER, FileName, relay, root_cause};
use super::store::{Listing, Upload};
use super::{StoreError, TargetOptions};

/// The time for which a signature is valid. It allows for the clock skew that S3 accepts.
const SIGNATURE_LIFETIME: Duration = Duration::from_mins(15);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// The maximum size of a page of a listing, in bytes. A thousand entries have less than 1 MiB.
const MAX_PAGE_BYTES: usize = 4 << 20;
/// The maximum size of other XML responses, in bytes.
const MAX_MESSAGE_BYTES: usize = 16 << 10;
const DEFAULT_REGION: &str = "us-east-1";
/// The header by which the store checks an upload. A bucket with object lock requires one.
const CHECKSUM_HEADER: &str = "x-amz-checksum-sha256";

pub(super) struct S3Store {
    client: Client,
    bucket: Bucket,
    credentials: Credentials,
    /// The start of the keys of the repository's files, without a slash at either end.
    prefix: String,
}

impl S3Store {
    /// Opens the repository at `https://HOST/BUCKET/PREFIX`. Without a region, the store is asked for it.
    pub(super) async fn open(
        url: &str,
        credentials: Credentials,
        region: Option<String>,
        options: &TargetOptions,
    ) -> Result<Self, StoreError> {
        let mut url = Url::parse(url).map_err(StoreError::unreachable)?;
        let region = match region {
            Some(region) => region,
            None => Self::connect(&url, credentials.clone(), DEFAULT_REGION, options).await?.find_region().await?,
        };
        // Amazon's global endpoint only redirects to the others.
        if url.host_str() == Some("s3.amazonaws.com") {
            url.set_host(Some(&format!("s3.{region}.amazonaws.com"))).map_err(StoreError::unreachable)?;
        }
        Self::connect(&url, credentials, &region, options).await
    }

    async fn connect(
        url: &Url,
        credentials: Credentials,
        region: &str,
        options: &TargetOptions,
    ) -> Result<Self, StoreError> {
        let mut tls = options.tls.clone().unwrap_or_else(no_roots_config);
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let mut client =
            Client::builder().tls_backend_preconfigured(tls).redirect(Policy::none()).connect_timeout(CONNECT_TIMEOUT);
        if options.filter.is_some() {
            let host = url.host_str().unwrap_or_default();
            let addresses = options.resolve(host, url.port_or_known_default().unwrap_or_default()).await?;
            client = client.no_proxy().resolve_to_addrs(host, &addresses);
        }
        let (name, prefix) = url.path().trim_start_matches('/').split_once('/').unwrap_or_default();
        let endpoint = url.join("/").map_err(StoreError::unreachable)?;
        let bucket = Bucket::new(endpoint, UrlStyle::Path, name.to_owned(), region.to_owned());
        Ok(Self {
            client: client.build().map_err(StoreError::unreachable)?,
            bucket: bucket.map_err(StoreError::unreachable)?,
            credentials,
            prefix: prefix.to_owned(),
        })
    }

    /// Finds the region as restic does. A store that wants another signature, or denies the request, still tends to name it.
    async fn find_region(&self) -> Result<String, StoreError> {
        let url = rusty_s3::signing::sign(
            &jiff::Timestamp::now(),
            rusty_s3::Method::Get,
            self.bucket.base_url().clone(),
            self.credentials.key(),
            self.credentials.secret(),
            None,
            DEFAULT_REGION,
            SIGNATURE_LIFETIME.as_secs(),
            [("location", "")].into_iter(),
            std::iter::empty(),
        );
        let response = self.client.get(url).send().await.map_err(|error| StoreError::unreachable(root_cause(error)))?;
        let header = response.headers().get("x-amz-bucket-region").and_then(|value| word(value.to_str().ok()?));
        let message = message(response).await;
        let region = header.or_else(|| element(&message, "Region")).or_else(|| element(&message, "LocationConstraint"));
        Ok(match region.as_deref() {
            None => DEFAULT_REGION.into(),
            Some("EU") => "eu-west-1".into(),
            Some(region) => region.into(),
        })
    }

    /// Checks that the bucket exists. It has no directories.
    pub(super) async fn create(&self) -> Result<(), StoreError> {
        self.list("keys", &Listing::new().0).await
    }

    pub(super) async fn size(&self, file: &FileName) -> Result<u64, StoreError> {
        let url = self.bucket.head_object(Some(&self.credentials), &self.key(file)).sign(SIGNATURE_LIFETIME);
        let response = send(self.client.head(url), false).await?;
        let length = response.headers().get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        length.ok_or_else(|| StoreError::unreachable("the response has no length"))
    }

    pub(super) async fn read(&self, file: &FileName, range: Option<&HeaderValue>) -> Result<Response, StoreError> {
        let url = self.bucket.get_object(Some(&self.credentials), &self.key(file)).sign(SIGNATURE_LIFETIME);
        let headers = range.map(|range| (RANGE, range.clone())).into_iter().collect();
        let mut response = relay(send(self.client.get(url).headers(headers), false).await?);
        response.headers_mut().remove(FAILURE_HEADER);
        Ok(response)
    }

    pub(super) async fn list(&self, directory: &str, listing: &Listing) -> Result<(), StoreError> {
        let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
        action.with_prefix(format!("{}/{directory}/", self.prefix));
        loop {
            let response = send(self.client.get(action.sign(SIGNATURE_LIFETIME)), false).await?;
            let invalid = || StoreError::unreachable("the listing is incomplete or invalid");
            let page = read_body(response, MAX_PAGE_BYTES).await.map_err(|_| invalid())?;
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&page)).map_err(|_| invalid())?;
            for object in page.contents {
                listing.add(object.key.rsplit('/').next().unwrap_or_default(), object.size.ok_or_else(invalid)?).await;
            }
            let Some(token) = page.next_continuation_token else { return Ok(()) };
            action.with_continuation_token(token);
        }
    }

    pub(super) async fn write(&self, file: &FileName, upload: Upload) -> Result<(), StoreError> {
        let key = self.key(file);
        let checksum = BASE64.encode(&HEXLOWER.decode(upload.hash.as_bytes()).map_err(StoreError::interrupted)?);
        let mut action = self.bucket.put_object(Some(&self.credentials), &key);
        action.headers_mut().insert(CHECKSUM_HEADER, checksum.clone());
        let request = self.client.put(action.sign(SIGNATURE_LIFETIME)).header(CHECKSUM_HEADER, checksum);
        let request = request.header(CONTENT_LENGTH, upload.length).body(reqwest::Body::wrap_stream(upload.content));
        send(request, true).await.map(drop)
    }

    pub(super) async fn delete(&self, file: &FileName) -> Result<(), StoreError> {
        let url = self.bucket.delete_object(Some(&self.credentials), &self.key(file)).sign(SIGNATURE_LIFETIME);
        send(self.client.delete(url), false).await.map(drop)
    }

    fn key(&self, file: &FileName) -> String {
        format!("{}/{}", self.prefix, file.stored_path())
    }
}

/// Sends a request. Of an error response, only the status and the code are passed on: its message may quote the access key.
async fn send(request: RequestBuilder, is_upload: bool) -> Result<reqwest::Response, StoreError> {
    let response = request.send().await.map_err(|error| StoreError::unreachable(root_cause(error)))?;
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let code = element(&message(response).await, "Code").unwrap_or_default();
    let detail = format!("the store responded with {status} {code}");
    let is_full = ["Quota", "StorageFull", "StorageCap"].iter().any(|text| code.contains(text));
    Err(match status {
        _ if is_full || status == StatusCode::INSUFFICIENT_STORAGE => {
            StoreError::Permanent(BackupFailure::new(BackupCause::TargetFull, detail))
        }
        _ if code == "NoSuchBucket" => StoreError::Permanent(BackupFailure::new(
            BackupCause::RepositoryMissing,
            "the bucket does not exist; create it",
        )),
        StatusCode::NOT_FOUND => StoreError::NotFound,
        StatusCode::RANGE_NOT_SATISFIABLE => StoreError::truncated(),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => StoreError::denied(detail),
        StatusCode::INTERNAL_SERVER_ERROR if is_upload => StoreError::maybe_full(detail),
        StatusCode::MOVED_PERMANENTLY | StatusCode::BAD_REQUEST => {
            StoreError::unreachable(format!("{detail}; check the URL and the region"))
        }
        _ => StoreError::unreachable(detail),
    })
}

/// Returns the body of a short response; nothing if it cannot be read.
async fn message(response: reqwest::Response) -> String {
    String::from_utf8_lossy(&read_body(response, MAX_MESSAGE_BYTES).await.unwrap_or_default()).into_owned()
}

/// Returns the text of an XML element, if it is one word.
fn element(xml: &str, name: &str) -> Option<String> {
    let (before, _) = xml.split_once(&format!("</{name}>"))?;
    word(before.rsplit_once('>')?.1)
}

fn word(text: &str) -> Option<String> {
    let is_word = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_');
    (is_word && (1..=64).contains(&text.len())).then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_single_words_are_taken_from_a_response() {
        let location = |text| format!(r#"<LocationConstraint xmlns="http://s3/">{text}</LocationConstraint>"#);
        assert_eq!(element(&location("eu-west-3"), "LocationConstraint").unwrap(), "eu-west-3");
        for text in ["", "example.com/"] {
            assert_eq!(element(&location(text), "LocationConstraint"), None);
        }
    }
}
