//! Tests the agent with real processes and a stand-in for the cluster.
//!
//! This program also serves as the supervisor of the replicas that it starts, and as an agent that can be killed. So it has its own
//! `main` and a small test runner instead of the usual one.

mod adoption;
mod bad_records;
mod crash_guard;
mod fake_server;
mod fixture;
mod generations;
mod health;
mod http;
mod jobs;
mod lifecycle;
mod logs;
mod ports;
mod runner;
mod singletons;
mod system;
mod templates;
mod termination;
mod volumes;

use std::process::ExitCode;

fn main() -> ExitCode {
    let mut args = std::env::args_os().skip(1).peekable();
    let role = args.peek().and_then(|arg| arg.to_str()).unwrap_or_default().to_owned();
    match role.as_str() {
        "shim" => {
            let status = icefield_agent::shim_main(args.skip(1));
            ExitCode::from(u8::try_from(status).unwrap_or(u8::MAX))
        }
        "template-worker" => {
            let input = std::io::stdin().lock();
            let mut output = std::io::stdout().lock();
            let status = icefield_template::worker_main(input, &mut output);
            ExitCode::from(u8::try_from(status).unwrap_or(u8::MAX))
        }
        "agent" => {
            fixture::agent_process(&args.skip(1).map(|arg| arg.to_string_lossy().into_owned()).collect::<Vec<_>>())
        }
        _ => {
            let all = [
                lifecycle::TESTS,
                termination::TESTS,
                generations::TESTS,
                ports::TESTS,
                adoption::TESTS,
                bad_records::TESTS,
                health::TESTS,
                logs::TESTS,
                system::limits::TESTS,
                singletons::TESTS,
                jobs::TESTS,
                volumes::TESTS,
                system::users::TESTS,
                system::exec_context::TESTS,
                templates::TESTS,
                crash_guard::TESTS,
            ];
            runner::run(&all.concat())
        }
    }
}
