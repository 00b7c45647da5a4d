//! The measurement of each subcommand.

use crate::{
    Bench, Benchmark, Failure, abuse, activation, agent_idle, compile, dev_loop, dns, drivers, failover, files,
    floating_ip, kubernetes_scheduler, leader_kill, logs, machines, nix_evals, node_kill, placement, print, push,
    raft_writes, replica_kill, right_size, roadef, rollout, scale, sim, stall, stop, switchover, time, traffic,
    volumes,
};

/// Runs the selected benchmark, and prints its report.
pub(crate) fn run(bench: &Bench) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let common = &bench.common;
        match &bench.benchmark {
            Benchmark::DevStart { runs } => print(common, &dev_loop::measure_start(common, *runs)?),
            Benchmark::DevSave { runs } => print(common, &dev_loop::measure_save(common, *runs)?),
            Benchmark::ReplicaKill { runs } => print(common, &replica_kill::measure(common, *runs).await?),
            Benchmark::FloatingIp { runs } => print(common, &floating_ip::measure(common, *runs)?),
            Benchmark::NodeKill { runs } => print(common, &node_kill::measure(common, *runs).await?),
            Benchmark::Failover(arguments) => print(common, &failover::measure(common, *arguments)?),
            Benchmark::FailoverProgram => failover::serve(),
            Benchmark::Stall { runs, seed } => {
                let stall = stall::measure(common, *runs, *seed).await?;
                print(common, &stall)?;
                if stall.false_lost == 0 { Ok(()) } else { Err("a running node was declared lost".into()) }
            }
            Benchmark::AgentIdle { seconds, serf } => {
                print(common, &agent_idle::measure(common, *seconds, *serf).await?)
            }
            Benchmark::IdleFleet(arguments) => print(common, &agent_idle::fleet::measure(common, arguments)?),
            Benchmark::Logs { replicas, rate, seconds, directory } => {
                // The only error is that another directory was set before.
                let _ = tempfile::env::override_temp_dir(directory);
                print(common, &logs::measure(common, (*replicas).max(1), (*rate).max(1), (*seconds).max(1)).await?)
            }
            Benchmark::LogWriter(writer) => logs::write(*writer),
            Benchmark::LeaderKill { runs } => print(common, &leader_kill::measure(common, *runs).await?),
            Benchmark::Rollout { replicas, nodes } => {
                print(common, &rollout::measure_rolling_update(common, (*replicas).max(1), (*nodes).max(1)).await?)
            }
            Benchmark::Rollback { runs } => print(common, &rollout::measure_rollback(common, *runs).await?),
            Benchmark::Stop { replicas } => {
                let stop = stop::measure(common, (*replicas).max(1)).await?;
                print(common, &stop)?;
                if stop.met { Ok(()) } else { Err("requests were dropped".into()) }
            }
            Benchmark::StopServer(arguments) => stop::serve(*arguments).await,
            Benchmark::Switchover { image, runs } => {
                print(common, &switchover::measure(common, image, (*runs).max(1)).await?)
            }
            Benchmark::RaftWrites { clients, rounds, seconds } => {
                let each = std::time::Duration::from_secs((*seconds).max(1));
                print(common, &raft_writes::measure(common, (*clients).max(1), (*rounds).max(1), each).await?)
            }
            Benchmark::Scale(arguments) => {
                scale::measure(common, arguments).await?.map_or(Ok(()), |it| print(common, &it))
            }
            Benchmark::Kubernetes(arguments) => print(common, &scale::kubernetes::measure(common, *arguments).await?),
            Benchmark::Observe(arguments) => print(common, &scale::observe::measure(common, *arguments).await?),
            Benchmark::Compile { runs } => print(common, &compile::measure(common, *runs)?),
            Benchmark::NixEvals { nodes, sample } => {
                print(common, &nix_evals::measure(common, (*nodes).max(3), (*sample).max(1)).await?)
            }
            Benchmark::NixpkgsEvals { nixpkgs } => print(common, &crate::nixpkgs_evals::measure(common, nixpkgs)?),
            Benchmark::Dns { seconds, runs } => print(common, &dns::measure(common, (*seconds).max(1), *runs).await?),
            Benchmark::ActivationKill { kills, seed } => {
                let kills = activation::measure(*kills, *seed)?;
                print(common, &kills)?;
                if kills.broken.is_empty() { Ok(()) } else { Err("activations failed: see `broken`".into()) }
            }
            Benchmark::ActivationWorker(worker) => activation::work(worker).await,
            Benchmark::Files { nodes, mib, directory } => {
                print(common, &files::measure(common, (*nodes).max(1), (*mib).max(1), directory).await?)
            }
            Benchmark::VolumeMove(arguments) => print(common, &volumes::moves::measure(common, arguments).await?),
            Benchmark::Standby(arguments) => print(common, &volumes::standby::measure(common, arguments).await?),
            Benchmark::Backup(arguments) => print(common, &volumes::backup::measure(common, *arguments).await?),
            Benchmark::Drivers(benchmark) => drivers::run(common, benchmark),
            Benchmark::Machines(arguments) => print(common, &machines::measure(common, arguments).await?),
            // Its client blocks, so it must not run on a runtime thread.
            Benchmark::KubernetesScheduler(arguments) => {
                let measure =
                    || kubernetes_scheduler::measure(common, arguments).map_err(|failure| failure.to_string());
                let joined = std::thread::scope(|scope| scope.spawn(measure).join());
                print(common, &joined.map_err(|_| "the benchmark thread panicked")??)
            }
            Benchmark::Push(arguments) => print(common, &push::measure(common, arguments).await?),
            Benchmark::PushImage { runs } => print(common, &push::image::measure(common, *runs)?),
            Benchmark::Traffic(arguments) => print(common, &traffic::measure(common, arguments).await?),
            Benchmark::RightSize(arguments) => print(common, &right_size::measure(common, arguments).await?),
            Benchmark::Abuse { requests, seed } => {
                let abuse = abuse::measure(common, *requests, *seed).await?;
                print(common, &abuse).and_then(|()| abuse.verdict())
            }
            Benchmark::Placement(arguments) => match arguments.shape {
                Some(shape) => print(common, &placement::measure_shape(arguments, shape)?),
                None => print(common, &placement::measure_large(arguments)?),
            },
            Benchmark::Locality(arguments) => print(common, &placement::measure_locality(arguments)),
            Benchmark::Time(arguments) => print(common, &time::measure(common, arguments).await?),
            Benchmark::Quantum(arguments) => print(common, &crate::quantum::measure(arguments).await?),
            Benchmark::Roadef(roadef) => print(common, &roadef::measure(roadef)?),
            Benchmark::Sim(sim) => {
                let benchmark = sim::measure(sim)?;
                print(common, &benchmark)?;
                benchmark.verdict()
            }
        }
    })
}
