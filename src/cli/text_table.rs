//! Pure. Aligns rows of text in columns, for the tables that commands print.

/// Returns one line for each row. Two spaces separate the columns. Each column is as wide as its widest cell, and at
/// least as wide as its entry in `widths_min`.
pub(super) fn align<const N: usize>(rows: &[[String; N]], widths_min: [usize; N]) -> Vec<String> {
    let widths: [usize; N] = std::array::from_fn(|column| {
        let widths = rows.iter().map(|row| row[column].chars().count());
        widths.fold(widths_min[column], usize::max)
    });
    let line = |row: &[String; N]| {
        let cells = row.iter().zip(widths);
        let line: String = cells.map(|(cell, width)| format!("{cell:width$}  ")).collect();
        line.trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_fit_their_widest_cell_and_their_minimum() {
        let rows = [["NODE", "UP", "NOTE"], ["zürich:1", "no", ""], ["b", "yes", "new"]];
        assert_eq!(
            align(&rows.map(|row| row.map(str::to_owned)), [2, 4, 0]),
            ["NODE      UP    NOTE", "zürich:1  no", "b         yes   new"]
        );
    }
}
