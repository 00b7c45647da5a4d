//! Tests that templates are rendered outside of the agent, which keeps running whatever they do.

use icefield_api::ReplicaState;
use icefield_spec::{ConfigFile, FileContent, FileMode, Unit};

use crate::fixture::{Fixture, exec, sh, until};
use crate::runner::tests;

tests![a_template_over_its_limits_blocks_only_its_own_replica, a_rendered_file_is_there_before_the_start];

fn with_template(unit: Unit, template: &str) -> Unit {
    let content = FileContent::Template {
        template: template.into(),
        references: icefield_template::references(template).unwrap_or_default(),
    };
    let file = ConfigFile { content, mode: FileMode::DEFAULT, reload: None };
    Unit { files: [("app.conf".to_owned(), file)].into(), ..unit }
}

async fn a_template_over_its_limits_blocks_only_its_own_replica() {
    let fixture = Fixture::running().await;
    let sleep = || exec(&["sleep", "1000"]);
    let memory = with_template(sleep(), r#"{% set x = ("ΐ" * 12000000) | upper %}"#);
    let slow = r#"{% set x = "a" * 9000000 %}{% for i in range(50000) %}{% set y = x[8999999] %}{% endfor %}"#;
    let time = with_template(sleep(), slow);
    fixture.want(1, &[("web/0", &memory), ("slow/0", &time), ("api/0", &sleep())]);
    fixture.report("api/0", |report| report.pid.is_some()).await;
    assert_ne!(fixture.report("slow/0", |_| true).await.state, ReplicaState::Failed, "it waited for the others");
    fixture.healthy("api/0").await;
    // The memory limit includes the size of the executable, so with debug information the steps run out first.
    for (replica, expected) in [("web/0", "more than"), ("slow/0", "timed out after 5 s")] {
        let failed = fixture.report(replica, |report| report.state == ReplicaState::Failed).await;
        let message = failed.message.unwrap();
        assert!(message.contains("cannot render the file app.conf") && message.contains(expected), "{message}");
    }
    // A corrected template is accepted.
    fixture.want(2, &[("web/0", &with_template(sleep(), "{{ index }}"))]);
    fixture.healthy("web/0").await;
}

async fn a_rendered_file_is_there_before_the_start() {
    let fixture = Fixture::running().await;
    let copy = fixture.path("copy");
    let script = format!("cat $FILE_APP_CONF > {0}.new; mv {0}.new {0}; sleep 1000", copy.display());
    fixture.want(1, &[("web/3", &with_template(sh(&script), "{{ service }}/{{ index }}"))]);
    until("the program has its file", || std::fs::read_to_string(&copy).is_ok_and(|text| text == "web/3")).await;
}
