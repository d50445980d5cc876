//! Plain-text and Markdown tables.

/// A titled table of formatted cells.
#[derive(Clone, Debug)]
pub struct Table {
    /// The title.
    pub title: String,
    /// The column headings.
    pub headers: Vec<String>,
    /// The cells of each row.
    pub rows: Vec<Vec<String>>,
}

impl Table {
    /// Creates a table with no rows.
    pub fn new(title: &str, headers: &[&str]) -> Table {
        Table {
            title: title.into(),
            headers: headers.iter().map(ToString::to_string).collect(),
            rows: Vec::new(),
        }
    }

    /// Prints the title and the table.
    pub fn print(&self) {
        println!("\n{}", self.title);
        let headers: Vec<&str> = self.headers.iter().map(String::as_str).collect();
        print(&headers, &self.rows);
    }

    /// Returns the table as Markdown, without its title.
    pub fn markdown(&self) -> String {
        let line = |cells: &[String]| format!("| {} |\n", cells.join(" | "));
        let rule = vec!["---".to_string(); self.headers.len()];
        let rows: String = self.rows.iter().map(|r| line(r)).collect();
        format!("{}{}{rows}", line(&self.headers), line(&rule))
    }
}

/// Prints a table with the first column aligned left and the others right.
pub fn print(headers: &[&str], rows: &[Vec<String>]) {
    for line in lines(headers, rows) {
        println!("{line}");
    }
}

fn lines(headers: &[&str], rows: &[Vec<String>]) -> Vec<String> {
    let all: Vec<Vec<&str>> = std::iter::once(headers.to_vec())
        .chain(rows.iter().map(|r| r.iter().map(String::as_str).collect()))
        .collect();
    let width = |column: usize| {
        all.iter()
            .filter_map(|r| r.get(column))
            .map(|c| c.chars().count())
            .max()
            .unwrap_or(0)
    };
    let cell = |(column, text): (usize, &&str)| match column {
        0 => format!("{text:<w$}", w = width(0)),
        _ => format!("{text:>w$}", w = width(column)),
    };
    all.iter()
        .map(|r| {
            r.iter()
                .enumerate()
                .map(cell)
                .collect::<Vec<_>>()
                .join("   ")
                .trim_end()
                .to_string()
        })
        .collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn columns_are_aligned() {
        let rows = [
            vec!["a".into(), "1.0".into()],
            vec!["longer".into(), "22".into()],
        ];
        assert_eq!(
            super::lines(&["name", "n"], &rows),
            ["name       n", "a        1.0", "longer    22"]
        );
    }
}
