//! The waits of a developer who uses `icefield dev` with examples/hello.

use std::time::{Duration, Instant};

use icefield_lab::cluster::{DevCluster, TestEnvironment, WAIT_TIMEOUT, request_with};

use crate::dev_cluster::binary;
use crate::statistics::Times;
use crate::{Common, Failure};

const BUDGET: Duration = Duration::from_secs(2);

/// A dev cluster with a copy of the example.
struct Hello {
    cluster: DevCluster,
    url: String,
}

impl Hello {
    /// Starts it, and returns the time until its URL served the page.
    fn start(common: &Common) -> Result<(Self, Duration), Failure> {
        let environment = TestEnvironment::of(&binary(common)?);
        for file in ["icefield.star", "site/index.html"] {
            let text = std::fs::read_to_string(common.examples.join("hello").join(file))?;
            environment.write(&format!("hello/{file}"), &text);
        }
        let cluster = DevCluster::running_already(&environment);
        let began = Instant::now();
        let printed = environment.try_run(["dev", "hello", "--detach"])?;
        let url = printed.lines().find_map(|line| line.trim().strip_prefix("web: ")).ok_or("dev printed no URL")?;
        let hello = Self { cluster, url: url.to_owned() };
        hello.wait_for("Hello", 1)?;
        Ok((hello, began.elapsed()))
    }

    /// Waits until `times` requests in a row get a page with `text`.
    fn wait_for(&self, text: &str, times: usize) -> Result<(), Failure> {
        let began = Instant::now();
        while !(0..times).all(|_| request_with(&self.url, "GET", "", "").1.contains(text)) {
            if began.elapsed() > WAIT_TIMEOUT {
                return Err(format!("{} does not serve {text}", self.url).into());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }
}

/// Measures the time from the command until all replicas are healthy and the page is served.
pub(crate) fn measure_start(common: &Common, runs: usize) -> Result<Times, Failure> {
    let times = (0..runs).map(|_| Ok(Hello::start(common)?.1)).collect::<Result<_, Failure>>()?;
    Ok(Times::new("dev-start", "`icefield dev examples/hello --detach` until its URL serves", BUDGET, times))
}

/// Measures the time from saving the page until no replica serves the old one.
pub(crate) fn measure_save(common: &Common, runs: usize) -> Result<Times, Failure> {
    /// Connections take turns among the four replicas and a surge replica.
    const REQUESTS: usize = 5;
    let (hello, _) = Hello::start(common)?;
    let mut times = Vec::new();
    for run in 0..runs {
        let text = format!("version {run}.");
        let began = Instant::now();
        hello.cluster.environment.write("hello/site/index.html", &text);
        hello.wait_for(&text, REQUESTS)?;
        times.push(began.elapsed());
        hello.cluster.until("the rollout is done", |status| status["services"][0]["rollout"]["state"] == "done");
    }
    Ok(Times::new("dev-save", "saving a file of examples/hello until every replica serves it", BUDGET, times))
}
