//! Formats the steps of a probe.

use tribune_api::visible;
use tribune_cli_base::output::table;
use tribune_outcomes::probe::{ProbeStep, StepResult};

/// Formats a probe as a paragraph. `origin` completes the heading "Probe from".
pub fn format_probe(origin: &str, steps: &[ProbeStep]) -> String {
    let rows: Vec<_> = steps.iter().map(cells).collect();
    format!("Probe from {}:\n{}", visible::line(origin), table(&rows))
}

fn cells(step: &ProbeStep) -> Vec<String> {
    let result = match step.result {
        StepResult::Passed => "ok",
        StepResult::Failed => "FAILED",
        StepResult::NotTested => "not tested",
    };
    vec![
        format!("  {}:", step.stage.name()),
        result.to_owned(),
        step.detail.clone(),
    ]
}

/// Returns a phrase such as `fails at the step "tcp"`, or `None` if no step has failed.
pub fn describe_failed_step(steps: &[ProbeStep]) -> Option<String> {
    let step = steps.iter().find(|step| step.has_failed())?;
    Some(format!("fails at the step \"{}\"", step.stage.name()))
}

#[cfg(test)]
mod tests {
    use tribune_outcomes::probe::Stage;

    use super::*;

    #[test]
    fn each_step_is_one_line_with_its_stage_and_result() {
        let steps = [
            ProbeStep::passed(Stage::Dns, "2 instances"),
            ProbeStep::not_tested(Stage::Tcp, "no port"),
            ProbeStep::failed(Stage::Tcp, "refused\nok"),
        ];
        let expected = [
            "Probe from c1:",
            "  dns:  ok          2 instances",
            "  tcp:  not tested  no port",
            r"  tcp:  FAILED      refused\nok",
        ];
        let text = format_probe("c1", &steps);
        assert_eq!(text.lines().collect::<Vec<_>>(), expected);
        assert_eq!(describe_failed_step(&steps[..2]), None);
        assert_eq!(
            describe_failed_step(&steps).unwrap(),
            r#"fails at the step "tcp""#
        );
    }
}
