//! Tables of `docs/operating/secure.md` and `revoke.md`, which the tests execute.

const GUIDE: &str = concat!(
    include_str!("../../../../../docs/operating/secure.md"),
    include_str!("../../../../../docs/operating/revoke.md"),
);

/// Cells of the table whose first column has this title, by row.
pub(crate) fn table(title: &str) -> Vec<Vec<&'static str>> {
    let (_, rest) = GUIDE.split_once(&format!("\n| {title} |")).unwrap();
    let rows = rest.lines().skip(2).take_while(|line| line.starts_with('|'));
    let cells = |row: &'static str| row.split('|').map(str::trim).filter(|cell| !cell.is_empty());
    let rows: Vec<Vec<_>> = rows.map(|row| cells(row).collect()).collect();
    assert!(rows.len() > 4, "{title}");
    rows
}

/// Commands in a cell.
pub(crate) fn commands(cell: &'static str) -> impl Iterator<Item = &'static str> {
    cell.split('`').skip(1).step_by(2)
}

/// Command that the guide recommends after the theft of a credential, as the first cell of its row names it.
pub(crate) fn remedy(stolen: &str) -> &'static str {
    let row = table("Stolen").into_iter().find(|row| row[0] == stolen);
    let row = row.unwrap_or_else(|| panic!("the guide has no remedy for {stolen}"));
    commands(row[1]).next().unwrap()
}
