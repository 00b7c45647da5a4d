use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::Failure;

/// The program that the day's services run.
#[derive(Debug, Clone, Args)]
pub(crate) struct Program {
    kind: Kind,
    /// Release number that the website answers with
    #[arg(long, default_value = "")]
    release: String,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Kind {
    /// Answers with its release and its secret
    Web,
    /// Counts calls in a file on its volume
    Counter,
}

/// The longest wait for a caller to send or read.
const PATIENCE: Duration = Duration::from_secs(5);

/// Serves until it is killed.
pub(crate) fn serve(program: &Program) -> Result<(), Failure> {
    let variable = |name: &str| std::env::var(name).map_err(|_| format!("{name} is not set"));
    let listener = TcpListener::bind(format!("{}:{}", variable("ICEFIELD_ADDRESS")?, variable("PORT_HTTP")?))?;
    let answer = match program.kind {
        Kind::Web => Response::Text(web_answer(&program.release, &variable("KEY")?)),
        Kind::Counter => Response::Count(Counter::open(&Path::new(&variable("VOLUME_DATA")?).join("calls"))?),
    };
    std::thread::scope(|scope| {
        for caller in listener.incoming().flatten() {
            // An error ends this connection only.
            scope.spawn(|| answer.give(caller));
        }
    });
    Ok(())
}

/// Returns the website's answer at a release, with the value of its secret.
pub(super) fn web_answer(release: &str, key: &str) -> String {
    format!("release {release}, key {key}")
}

enum Response {
    Text(String),
    Count(Counter),
}

impl Response {
    fn give(&self, caller: TcpStream) -> io::Result<()> {
        caller.set_read_timeout(Some(PATIENCE))?;
        caller.set_write_timeout(Some(PATIENCE))?;
        let mut lines = BufReader::new(&caller).lines();
        let first = lines.next().transpose()?.unwrap_or_default();
        for line in lines {
            if line?.is_empty() {
                break;
            }
        }
        let body = match self {
            Self::Text(text) => text.clone(),
            Self::Count(counter) if first.starts_with("GET /add ") => counter.add()?.to_string(),
            // Health checks are not counted.
            Self::Count(_) => String::new(),
        };
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", body.len());
        (&caller).write_all((head + &body).as_bytes())
    }
}

/// A file with a line for each call. A call is acknowledged only once its line is on the disk.
struct Counter {
    file: PathBuf,
    count: Mutex<u64>,
}

impl Counter {
    fn open(file: &Path) -> io::Result<Self> {
        let text = fs::read_to_string(file).or_else(|error| match error.kind() {
            io::ErrorKind::NotFound => Ok(String::new()),
            _ => Err(error),
        })?;
        Ok(Self { file: file.to_owned(), count: Mutex::new(text.lines().count() as u64) })
    }

    fn add(&self) -> io::Result<u64> {
        let mut count = self.count.lock().map_err(|_| io::Error::other("a call has panicked"))?;
        let mut file = File::options().create(true).append(true).open(&self.file)?;
        writeln!(file, "{}", *count + 1)?;
        file.sync_data()?;
        *count += 1;
        Ok(*count)
    }
}
