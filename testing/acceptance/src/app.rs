use std::process::Command;

use crate::fleet::Fleet;
use crate::machine::stdout_of;
use crate::status::Status;
use crate::wait_for;

/// The application of `app/`, in the repository `shop` on the laptop, and what the cluster should be running of it.
pub(crate) struct App {
    pub(crate) release: usize,
    /// The number of replicas of `web`.
    pub(crate) replicas: usize,
    /// The value of the secret `key`.
    key: usize,
    /// The number of commits, including those that were refused or rolled back.
    commits: usize,
}

impl App {
    /// Creates the repository, its deployer and its secrets, and pushes the first release.
    pub(crate) fn deploy(fleet: &Fleet) -> Self {
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/app");
        stdout_of(Command::new("cp").args(["-rL", source]).arg(fleet.operator().host_path("/root/shop"))).unwrap();
        fleet.operator().run(
            "icefield auth token create alice --role deployer --namespace shop --ssh-key .ssh/id_ed25519.pub
            head -c 16 /dev/urandom | base64 | icefield secret set db-password --namespace shop
            git config --global user.name Alice
            git config --global user.email alice@shop.test
            git init -b main shop",
        );
        let mut app = Self { release: 0, replicas: 3, key: 0, commits: 0 };
        app.rotate_key(fleet);
        app.push_release(fleet);
        app
    }

    /// Pushes a release that works.
    pub(crate) fn push_release(&mut self, fleet: &Fleet) {
        self.commit(fleet, "");
        fleet.operator().run(&self.push_command(fleet));
        self.release = self.commits;
    }

    pub(crate) fn push_empty_commit(&self, fleet: &Fleet) {
        fleet
            .operator()
            .run(&format!("git -C shop commit --allow-empty --message Empty; {}", self.push_command(fleet)));
    }

    /// Pushes a release that the script `damage` has broken. The push must fail, and show `cause`.
    pub(crate) fn push_broken_release(&mut self, fleet: &Fleet, damage: &str, cause: &str) {
        self.commit(fleet, damage);
        let error = fleet.operator().try_run(&self.push_command(fleet)).expect_err("a broken release was accepted");
        assert!(error.contains(cause), "the push does not show {cause:?}: {error}");
        fleet.operator().run("git -C shop reset --hard HEAD~");
    }

    pub(crate) fn rotate_key(&mut self, fleet: &Fleet) {
        self.key += 1;
        fleet.operator().run(&format!("printf {} | icefield secret set key --namespace shop", self.key));
    }

    /// Returns the response that `GET /version` should get.
    pub(crate) fn version(&self) -> String {
        format!("release {}, key {}", self.release, self.key)
    }

    /// Fails unless all services are as declared.
    pub(crate) fn check_settled(&self, fleet: &Fleet, status: &Status) -> Result<(), String> {
        status.service("shop/db")?.check_settled(1)?;
        status.service("shop/web")?.check_settled(self.replicas)?;
        status.service("shop/public")?.check_settled(fleet.nodes().count())?;
        status.service("shop/assets")?.check_settled(2)?;
        status.service("shop/reports")?.check_settled(1)
    }

    /// Checks that every git endpoint serves the last commit.
    pub(crate) fn check_clones(&self, fleet: &Fleet) {
        for endpoint in fleet.addresses() {
            let clone =
                format!("rm -rf clone; git clone ssh://git@{endpoint}:7722/shop clone; cat clone/web/release.py");
            let cloned = wait_for("a clone", || fleet.operator().try_run(&clone));
            assert_eq!(cloned, format!("RELEASE = {}\n", self.release));
        }
    }

    fn commit(&mut self, fleet: &Fleet, edit: &str) {
        self.commits += 1;
        let release = self.commits;
        fleet.operator().run(&format!(
            "cd shop
            echo 'RELEASE = {release}' > web/release.py
            {edit}
            git add --all
            git commit --message 'Release {release}'"
        ));
    }

    /// The git endpoints take turns, because any of them must do.
    fn push_command(&self, fleet: &Fleet) -> String {
        let endpoints = fleet.addresses();
        format!("git -C shop push ssh://git@{}:7722/shop main", endpoints[self.commits % endpoints.len()])
    }
}
