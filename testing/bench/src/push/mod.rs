//! Deploys by `git push`, with the real git and ssh against a server with TLS, its endpoint and one agent.

pub(crate) mod image;
mod large;
mod user;

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use clap::Args;
use icefield_api::operations::GetReleases;
use serde::Serialize;

use self::large::LargePush;
use self::user::GitUser;
use crate::machine::Machine;
use crate::secured::SecureCluster;
use crate::server_group::reserve_addresses;
use crate::statistics::TimeStatistics;
use crate::{Common, Failure};

/// The time that a new replica must be healthy, which is the default of rollouts.
const HEALTH_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(crate) struct PushArguments {
    /// Number of changes, and of hostile pushes
    #[arg(long, default_value_t = 20)]
    runs: usize,
    /// Number of users that push at once
    #[arg(long, default_value_t = 20)]
    users: usize,
    /// Size of the large repository, in millions of bytes
    #[arg(long, default_value_t = 200)]
    megabytes: usize,
}

#[derive(Debug, Serialize)]
pub(crate) struct Pushes {
    name: &'static str,
    /// The median times of a push of one changed line, in milliseconds: until it is healthy, and to a bare repository by sshd.
    deploy_and_bare_ms: [f64; 2],
    /// The time of each such deploy beyond the bare push before it and the health wait.
    beyond: TimeStatistics,
    concurrent: ConcurrentPushes,
    large: LargePush,
    /// The size in bytes of a pack with 10^10 files.
    bomb_bytes: usize,
    /// The time from sending that pack to its rejection.
    bomb: TimeStatistics,
    machine: Machine,
}

/// Users that push at once: three times to a repository of their own, and then a branch each to a shared one.
#[derive(Debug, Serialize)]
struct ConcurrentPushes {
    pushes: usize,
    failures: Vec<String>,
    /// The number of stacks whose releases do not match the pushed commits in order.
    out_of_order: usize,
    seconds: f64,
    met: bool,
}

pub(crate) async fn measure(common: &Common, arguments: &PushArguments) -> Result<Pushes, Failure> {
    let home = tempfile::tempdir()?;
    let mut cluster = SecureCluster::start(common, None)?;
    let fleet = format!(
        "cluster('c')\nnode('n1', cpu = 64, memory = '64GiB')\n\
         [namespace(name, host_processes = True) for name in ['shared'] + ['user%d' % n for n in range({})]]\n",
        arguments.users + 1
    );
    cluster.apply(&fleet)?;
    cluster.agent("n1")?;
    let addresses = reserve_addresses(2)?;
    let processes = cluster.git_endpoint(&addresses[0]);
    let create = |number: usize| -> Result<GitUser, Failure> {
        let name = format!("user{number}");
        let user = GitUser::create(home.path(), &name)?;
        let rights =
            ["--role", "deployer", "--namespace", &name, "--namespace", "shared", "--ssh-key", &user.public_key()];
        cluster.run(&[&["auth", "token", "create", &name], &rights[..]].concat())?;
        Ok(user)
    };
    let users = (0..=arguments.users).map(create).collect::<Result<Vec<_>, _>>()?;
    let _sshd = Sshd::start(home.path(), &addresses[1], &users[0])?;
    let start = Instant::now();
    while addresses.iter().any(|address| TcpStream::connect(address).is_err())
        || !cluster.run(&["node", "list"])?.contains("ready")
    {
        if start.elapsed() > Duration::from_secs(30) {
            return Err("the endpoint, sshd or the agent does not come up".into());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    let endpoint = format!("ssh://git@{}", addresses[0]);
    let bare = format!("ssh://root@{}{}/bare.git", addresses[1], home.path().display());
    let (deploy_and_bare_ms, beyond) = changes(&users[0], &format!("{endpoint}/user0"), &bare, arguments.runs)?;
    let (bomb_bytes, bomb) = bombs(&users[0], &addresses[0], arguments.runs)?;
    let large = large::measure(&users[0], &format!("{endpoint}/user0"), processes, arguments.megabytes)?;
    let concurrent = concurrent(&cluster, &users[1..], &endpoint).await?;
    Ok(Pushes {
        name: "push",
        deploy_and_bare_ms,
        beyond,
        concurrent,
        large,
        bomb_bytes,
        bomb,
        machine: Machine::this(),
    })
}

/// Pushes a one-line change to both remotes alternately.
fn changes(user: &GitUser, icefield: &str, bare: &str, runs: usize) -> Result<([f64; 2], TimeStatistics), Failure> {
    user.git(&["init", "-q", "--bare", "../bare.git"], &[])?;
    let mut times = Vec::new();
    for version in 0..=runs {
        user.commit(version, HEALTH_WAIT)?;
        let bare = user.push(&[bare, "main"])?;
        times.push([user.push(&[icefield, "main"])?, bare]);
    }
    // The first push creates the repository and the service.
    times.remove(0);
    let median = |which: usize| {
        let mut own: Vec<Duration> = times.iter().map(|pair| pair[which]).collect();
        own.sort();
        own.get(own.len() / 2).map_or(f64::NAN, |time| time.as_secs_f64() * 1e3)
    };
    let beyond = times.iter().map(|[deploy, bare]| deploy.saturating_sub(*bare + HEALTH_WAIT)).collect();
    Ok(([median(0), median(1)], TimeStatistics::new(Duration::from_millis(500), beyond)))
}

/// Pushes a git bomb: ten trees that each contain the next one ten times. Login time is excluded.
fn bombs(user: &GitUser, address: &str, runs: usize) -> Result<(usize, TimeStatistics), Failure> {
    let mut id = user.git(&["hash-object", "-w", "--stdin"], b"x")?;
    let mut kind = "100644 blob";
    for _ in 0..10 {
        id =
            user.git(&["mktree"], (0..10).map(|name| format!("{kind} {id}\t{name}\n")).collect::<String>().as_bytes())?;
        kind = "040000 tree";
    }
    let commit = user.git(&["commit-tree", "-m", "x", &id], &[])?;
    let pack = user.git_bytes(&["pack-objects", "-q", "--revs", "--stdout"], format!("{commit}\n").as_bytes())?;
    let update = format!("{} {commit} refs/heads/bomb\0report-status", "0".repeat(40));
    let request = [format!("{:04x}{update}0000", update.len() + 4).as_bytes(), &pack].concat();
    let mut times = Vec::new();
    for _ in 0..runs {
        let line = format!("{} ssh://git@{address} git-receive-pack user0", user.ssh());
        let mut ssh = Command::new("sh").args(["-c", &line]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let (mut input, mut output) = ssh.stdin.take().zip(ssh.stdout.take()).ok_or("ssh has no pipes")?;
        let mut read_list = || -> Result<String, Failure> {
            let mut text = String::new();
            let mut piece = [0; 4_096];
            while !text.ends_with("\n0000") {
                match output.read(&mut piece)? {
                    0 => return Err(format!("the endpoint closed the connection after {text:?}").into()),
                    read => text += &String::from_utf8_lossy(&piece[..read]),
                }
            }
            Ok(text)
        };
        read_list()?;
        let start = Instant::now();
        input.write_all(&request)?;
        let verdict = read_list()?;
        times.push(start.elapsed());
        ssh.wait()?;
        if !verdict.contains("the tree is too large") {
            return Err(format!("the verdict is {verdict:?}").into());
        }
    }
    Ok((pack.len(), TimeStatistics::new(Duration::from_millis(100), times)))
}

async fn concurrent(cluster: &SecureCluster, users: &[GitUser], endpoint: &str) -> Result<ConcurrentPushes, Failure> {
    let work = |number: usize, user: &GitUser| -> Result<Vec<(String, Vec<String>)>, Failure> {
        let own = format!("user{number}");
        let mut commits = Vec::new();
        for version in 0..3 {
            commits.insert(0, user.commit(version, Duration::ZERO)?);
            user.push(&[&format!("{endpoint}/{own}"), "main"])?;
        }
        user.push(&[&format!("{endpoint}/shared"), &format!("main:{own}")])?;
        Ok(vec![(format!("shared@{own}"), commits[..1].to_vec()), (own, commits)])
    };
    let start = Instant::now();
    let results: Vec<_> = std::thread::scope(|scope| {
        let threads = (1..)
            .zip(users)
            .map(|(number, user)| scope.spawn(move || work(number, user).map_err(|error| error.to_string())));
        threads
            .collect::<Vec<_>>()
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|_| Err("a push thread panicked".into())))
            .collect()
    });
    let seconds = start.elapsed().as_secs_f64();
    let mut out_of_order = 0;
    for (name, commits) in results.iter().flatten().flatten() {
        let releases = cluster.client().call(GetReleases, [name], &()).await?.releases;
        out_of_order += usize::from(
            !releases.iter().filter_map(|release| release.commit.as_ref()).map(|commit| commit.as_str()).eq(commits),
        );
    }
    let failures: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    Ok(ConcurrentPushes {
        pushes: users.len() * 4,
        met: failures.is_empty() && out_of_order == 0,
        failures,
        out_of_order,
        seconds,
    })
}

/// The system's SSH server, for one user. It is killed on drop.
struct Sshd(Child);

impl Sshd {
    fn start(home: &Path, address: &str, user: &GitUser) -> Result<Self, Failure> {
        let host = GitUser::create(home, "host")?.public_key();
        let host = host.trim_end_matches(".pub");
        let key = user.public_key();
        let settings = format!(
            "ListenAddress {address}\nHostKey {host}\nPidFile none\nStrictModes no\nAuthorizedKeysFile {key}\n"
        );
        fs::write(home.join("sshd"), settings)?;
        fs::create_dir_all("/run/sshd")?;
        Ok(Self(Command::new("/usr/sbin/sshd").args(["-D", "-f"]).arg(home.join("sshd")).spawn()?))
    }
}

impl Drop for Sshd {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
