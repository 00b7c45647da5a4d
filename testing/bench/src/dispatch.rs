//! The measurement of each subcommand.

use crate::{
    Bench, Failure, Figure, abuse, activation, agent_idle, kubernetes_scheduler, cache, compile, dev_start, dns, drivers, failover,
    files, leader_kill, logs, machines, nix_evals, node_kill, placement, print, push, raft_writes, replica_kill,
    right_size, roadef, rollout, scale, sim, stall, stop, time, traffic,
};

/// Measures the figure that `bench` names, and prints it.
pub(crate) fn run(bench: &Bench) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let common = &bench.common;
        match &bench.figure {
            Figure::DevStart { runs } => print(common, &dev_start::measure(common, *runs)?),
            Figure::ReplicaKill { runs } => print(common, &replica_kill::measure(common, *runs).await?),
            Figure::NodeKill { runs } => print(common, &node_kill::measure(common, *runs).await?),
            Figure::Failover(arguments) => print(common, &failover::measure(common, *arguments)?),
            Figure::FailoverProgram => failover::serve(),
            Figure::Stall { runs, seed } => {
                let stall = stall::measure(common, *runs, *seed).await?;
                print(common, &stall)?;
                if stall.false_lost == 0 { Ok(()) } else { Err("a running node was declared lost".into()) }
            }
            Figure::AgentIdle { seconds, serf } => print(common, &agent_idle::measure(common, *seconds, *serf).await?),
            Figure::IdleFleet(arguments) => print(common, &agent_idle::fleet::measure(common, arguments)?),
            Figure::Logs { replicas, rate, seconds, directory } => {
                // The only error is that another directory was set before.
                let _ = tempfile::env::override_temp_dir(directory);
                print(common, &logs::measure(common, (*replicas).max(1), (*rate).max(1), (*seconds).max(1)).await?)
            }
            Figure::LogWriter(writer) => logs::write(*writer),
            Figure::LeaderKill { runs } => print(common, &leader_kill::measure(common, *runs).await?),
            Figure::Rollout { replicas, nodes } => {
                print(common, &rollout::measure_rolling_update(common, (*replicas).max(1), (*nodes).max(1)).await?)
            }
            Figure::Rollback { runs } => print(common, &rollout::measure_rollback(common, *runs).await?),
            Figure::Stop { replicas } => {
                let stop = stop::measure(common, (*replicas).max(1)).await?;
                print(common, &stop)?;
                if stop.met { Ok(()) } else { Err("requests were dropped".into()) }
            }
            Figure::StopServer(arguments) => stop::serve(*arguments).await,
            Figure::RaftWrites { clients, rounds, seconds } => {
                let each = std::time::Duration::from_secs((*seconds).max(1));
                print(common, &raft_writes::measure(common, (*clients).max(1), (*rounds).max(1), each).await?)
            }
            Figure::Scale(arguments) => {
                scale::measure(common, *arguments).await?.map_or(Ok(()), |it| print(common, &it))
            }
            Figure::Kubernetes(arguments) => print(common, &scale::kubernetes::measure(common, *arguments).await?),
            Figure::Observe(arguments) => print(common, &scale::observe::measure(common, *arguments).await?),
            Figure::Compile { runs } => print(common, &compile::measure(common, *runs)?),
            Figure::NixEvals { nodes, sample } => {
                print(common, &nix_evals::measure(common, (*nodes).max(3), (*sample).max(1)).await?)
            }
            Figure::NixpkgsEvals { nixpkgs } => print(common, &crate::nixpkgs_evals::measure(common, nixpkgs)?),
            Figure::Dns { seconds, runs } => print(common, &dns::measure(common, (*seconds).max(1), *runs).await?),
            Figure::ActivationKill { kills, seed } => {
                let kills = activation::measure(*kills, *seed)?;
                print(common, &kills)?;
                if kills.broken.is_empty() { Ok(()) } else { Err("activations went wrong: see `broken`".into()) }
            }
            Figure::ActivationWorker(worker) => activation::work(worker).await,
            Figure::CacheNarinfo(arguments) => print(common, &cache::measure_narinfos(common, arguments)?),
            Figure::CacheNar(arguments) => print(common, &cache::measure_nars(common, arguments)?),
            Figure::CacheUpload { directory } => print(common, &cache::measure_upload(common, directory)?),
            Figure::FanOut { nodes, mib, directory } => {
                print(common, &cache::measure_fan_out((*nodes).max(1), (*mib).max(1), directory).await?)
            }
            Figure::Files { nodes, mib, directory } => {
                print(common, &files::measure(common, (*nodes).max(1), (*mib).max(1), directory).await?)
            }
            Figure::Drivers(figure) => drivers::run(common, figure),
            Figure::Machines(arguments) => print(common, &machines::measure(common, arguments).await?),
            // Its client blocks, which a thread of the runtime may not.
            Figure::Bridge(arguments) => {
                let measure = || kubernetes_scheduler::measure(common, arguments).map_err(|failure| failure.to_string());
                print(common, &std::thread::scope(|scope| scope.spawn(measure).join()).map_err(|_| "it has panicked")??)
            }
            Figure::Push(arguments) => print(common, &push::measure(common, arguments).await?),
            Figure::Traffic(arguments) => print(common, &traffic::measure(common, arguments).await?),
            Figure::RightSize(arguments) => print(common, &right_size::measure(common, arguments).await?),
            Figure::Abuse { requests, seed } => {
                let abuse = abuse::measure(common, *requests, *seed).await?;
                print(common, &abuse).and_then(|()| abuse.verdict())
            }
            Figure::Placement(arguments) => match arguments.shape {
                Some(shape) => print(common, &placement::measure_shape(arguments, shape)?),
                None => print(common, &placement::measure_large(arguments)?),
            },
            Figure::Talk(arguments) => print(common, &placement::measure_talk(arguments)),
            Figure::Time(arguments) => print(common, &time::measure(common, arguments).await?),
            Figure::Quantum(arguments) => print(common, &crate::quantum::measure(arguments).await?),
            Figure::Roadef(roadef) => print(common, &roadef::measure(roadef)?),
            Figure::Sim(sim) => {
                let figure = sim::measure(sim)?;
                print(common, &figure)?;
                figure.verdict()
            }
        }
    })
}
