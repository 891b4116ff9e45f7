//! A table of figures by name: their median and range over the rounds.

use std::fmt::Write as _;

/// The figures in the order of their first appearance.
#[derive(Debug, Default)]
pub struct Report {
    rows: Vec<(String, &'static str, Vec<f64>)>,
}

impl Report {
    /// Adds one figure of a round.
    pub fn note(&mut self, name: impl Into<String>, unit: &'static str, figure: f64) {
        let name = name.into();
        match self
            .rows
            .iter_mut()
            .find(|(row_name, ..)| *row_name == name)
        {
            Some((_, _, figures)) => figures.push(figure),
            None => self.rows.push((name, unit, vec![figure])),
        }
    }

    /// Adds the ratio of two figures of this round.
    pub fn note_ratio(&mut self, name: &str, of: &str, to: &str) {
        let last = |name| {
            self.rows
                .iter()
                .find(|row| row.0 == name)
                .and_then(|row| row.2.last())
        };
        if let Some((of, to)) = last(of).zip(last(to)) {
            self.note(name, "x", of / to);
        }
    }

    /// The table, in Markdown.
    pub fn table(&self) -> String {
        let mut table = "| what | median | range | rounds |\n|---|---|---|---|\n".to_owned();
        for (name, unit, figures) in &self.rows {
            let mut sorted = figures.clone();
            sorted.sort_by(f64::total_cmp);
            let at = |index: usize| sorted.get(index).copied().unwrap_or_default();
            let low = at(0);
            let high = at(sorted.len().saturating_sub(1));
            let median =
                f64::midpoint(at(sorted.len().saturating_sub(1) / 2), at(sorted.len() / 2));
            // Writing into a String cannot fail.
            let _ = writeln!(
                table,
                "| {name} | {} {unit} | {} - {} | {} |",
                short(median),
                short(low),
                short(high),
                sorted.len()
            );
        }
        table
    }
}

/// Three significant digits.
fn short(figure: f64) -> String {
    match figure.abs() {
        100.0.. => format!("{figure:.0}"),
        10.0.. => format!("{figure:.1}"),
        _ => format!("{figure:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_shows_the_median_and_the_range_of_its_rounds() {
        let mut report = Report::default();
        for figure in [3.0, 1.0, 200.0] {
            report.note("puts", "/s", figure);
        }
        report.note("ratio", "x", 0.5);
        report.note("ratio", "x", 0.7);
        let table = report.table();
        assert!(
            table.contains("| puts | 3.00 /s | 1.00 - 200 | 3 |"),
            "{table}"
        );
        assert!(
            table.contains("| ratio | 0.60 x | 0.50 - 0.70 | 2 |"),
            "{table}"
        );
    }
}
