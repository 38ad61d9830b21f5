//! What each file call costs at 4, 64 and 1,024 vpools, against the golden tables in `sim/testdata/`.
//!
//! With `WRITE_GOLDEN=1` each test writes its own figures into its table.

use std::{fs, sync::Mutex};

use daos_dsr::class::{SX, UNSET};
use daos_sim::mounts::counting::{Row, SIZES, measure};
use daos_types::ObjectClass;

const COLUMNS: [&str; 6] = ["requests", "orders", "space", "steps", "commits", "bytes"];
/// The bytes of a greeting or a heartbeat.
const BYTES_SLACK: u64 = 400;
/// `tests/test_s3_costs.py` counts these rows, with real processes.
const S3: &str = "S3: ";

/// A golden table, and the class of the files that it counts.
struct Golden {
    file: &'static str,
    class: ObjectClass,
}

const NEW: Golden = Golden { file: "call-costs.txt", class: UNSET };
const STRIPED: Golden = Golden { file: "call-costs-sx.txt", class: SX };

/// The most that some calls may cost in a new file system, whatever its table says.
const BOUNDS: [(&str, &str, u64); 13] = [
    ("library: create, write, close 3,901 B", "requests", 3),
    ("library: create, write, close 20 KB", "requests", 4),
    ("library: open, read, close 3,901 B", "requests", 2),
    ("library: open, read, close 20 KB", "requests", 3),
    ("library: O_TRUNC, write, close 20 KB", "requests", 6),
    ("library: remove 20 KB", "requests", 3),
    // One for each read, and the entry.
    ("library: 20 reads of 4 KiB", "requests", 21),
    ("library: 20 reads of 4 KiB, by the writer", "requests", 21),
    ("library: 20 reads of 4 KiB, beside a writer", "requests", 21),
    ("library: stat 8 MiB, beside a writer", "requests", 2),
    ("container: open for writing, close", "orders", 0),
    // The vpools of the superblock and of the root folder.
    ("container: open, mount, read one file, close", "orders", 2),
    ("container: statfs", "requests", 5),
];

/// They ask each vpool for its space in a pool of up to 64, so that the answer is exact.
const ASK_FOR_SPACE: [&str; 2] = ["container: open for writing, close", "container: statfs"];

/// The tests run side by side.
static FILES: Mutex<()> = Mutex::new(());

/// A line of a table: the call, and for each column a figure for each size.
type Line = (String, [[u64; 3]; 6]);

fn is_same(column: usize, one: u64, other: u64) -> bool {
    let slack = match COLUMNS[column] {
        "bytes" => one.max(other) / 10 + BYTES_SLACK,
        // Two steps of a transaction share a commit or not, as their messages arrive.
        "commits" => one.max(other) / 5,
        _ => 0,
    };
    one.abs_diff(other) <= slack
}

fn parse(line: &str) -> Line {
    let cells: Vec<&str> = line.split('|').map(str::trim).collect();
    let figures = |column: usize| {
        let sizes: Vec<u64> = cells[column + 1].split('/').map(|text| text.parse().expect(line)).collect();
        std::array::from_fn(|size| sizes[size.min(sizes.len() - 1)])
    };
    (cells[0].to_owned(), std::array::from_fn(figures))
}

fn render((call, columns): &Line) -> String {
    let cell = |(column, sizes): (usize, &[u64; 3])| {
        let text = match sizes.iter().all(|figure| is_same(column, sizes[0], *figure)) {
            true => sizes[0].to_string(),
            false => sizes.map(|figure| figure.to_string()).join("/"),
        };
        format!(" | {text:>10}")
    };
    format!("{call:<52}{}\n", columns.iter().enumerate().map(cell).collect::<String>())
}

impl Golden {
    fn path(&self) -> String {
        format!("{}/testdata/{}", env!("CARGO_MANIFEST_DIR"), self.file)
    }

    /// The comments at the top, the lines that the simulator counts, and those of S3.
    fn read(&self) -> (String, Vec<Line>, String) {
        let text = fs::read_to_string(self.path()).expect("the table is there");
        let with = |prefix| text.split_inclusive('\n').filter(|line| line.starts_with(prefix)).collect();
        let lines = text.lines().filter(|line| !line.starts_with('#') && !line.starts_with(S3));
        (with("#"), lines.map(parse).collect(), with(S3))
    }

    fn check(&self, vpools: u32) {
        let size = SIZES.iter().position(|size| *size == vpools).expect("one of the sizes");
        let rows = measure(vpools, self.class).expect("all calls succeed");
        let alone = FILES.lock();
        let (comments, golden, s3) = self.read();
        let counted: Vec<Line> = rows.iter().map(|row| with_figures(&golden, row, size)).collect();
        if std::env::var_os("WRITE_GOLDEN").is_some() {
            let text = [comments, counted.iter().map(render).collect(), s3].concat();
            fs::write(self.path(), text).expect("the table is written");
        } else {
            let only = |these: &[Line], those: &[Line]| -> String {
                these.iter().filter(|line| !those.contains(line)).map(render).collect()
            };
            let (old, new) = (only(&golden, &counted), only(&counted, &golden));
            assert!(golden == counted, "{} at {vpools} vpools has\n{old}and the count is\n{new}", self.file);
        }
        drop(alone);
        let uneven: Vec<String> = rows.iter().flat_map(rare_costs).collect();
        assert!(uneven.is_empty(), "some calls cost far more than the table says:\n{}", uneven.join("\n"));
    }
}

/// The golden line of a row, with what was counted at one size where that differs.
fn with_figures(golden: &[Line], row: &Row, size: usize) -> Line {
    let figures = row.typical.figures();
    let known = golden.iter().find(|(call, _)| *call == row.call);
    let mut columns = known.map_or(figures.map(|figure| [figure; 3]), |(_, columns)| *columns);
    for (column, figure) in figures.into_iter().enumerate() {
        if !is_same(column, columns[column][size], figure) {
            columns[column][size] = figure;
        }
    }
    (row.call.clone(), columns)
}

/// The counts whose mean is well above that of the typical call. Timers add to the other columns, in any row.
fn rare_costs(row: &Row) -> Vec<String> {
    let counts = COLUMNS.iter().zip(row.typical.figures().into_iter().zip(row.mean.figures()));
    counts
        .filter(|(name, (typical, mean))| {
            ["requests", "orders", "steps"].contains(*name) && *mean > typical + typical / 10 + 1
        })
        .map(|(name, (typical, mean))| format!("{}: {typical} {name}, but {mean} on average", row.call))
        .collect()
}

#[test]
fn the_table_of_new_file_systems_keeps_its_bounds_and_does_not_grow() {
    let _alone = FILES.lock();
    let (_, lines, s3) = NEW.read();
    for (call, column, bound) in BOUNDS {
        let (_, columns) = lines.iter().find(|line| line.0 == call).expect(call);
        let figures = columns[COLUMNS.iter().position(|name| *name == column).expect(column)];
        assert!(
            figures.iter().all(|figure| *figure <= bound),
            "{call}: {figures:?} {column}, and the bound is {bound}"
        );
    }
    for line @ (call, columns) in &lines {
        let grows = |(column, [first, middle, last]): (usize, &[u64; 3])| match COLUMNS[column] {
            // Each vpool counts the bytes of the container once. Callers share that round.
            "space" if call == "container: statfs" => *last > SIZES[2].into(),
            "bytes" if call == "container: statfs" => false,
            "space" | "bytes" if ASK_FOR_SPACE.contains(&call.as_str()) => last > middle,
            "requests" if ASK_FOR_SPACE.contains(&call.as_str()) => middle > first || last > first,
            _ => [middle, last].into_iter().any(|later| later > first && !is_same(column, *first, *later)),
        };
        assert!(!columns.iter().enumerate().any(grows), "a call depends on the size:\n{}", render(line));
    }
    // Both ask for space, and a container is destroyed on all vpools.
    let is_about_container = |line: &str| line.contains("CreateBucket") || line.contains("DeleteBucket ");
    let growing: Vec<&str> =
        s3.lines().filter(|line| line.contains('/') && !is_about_container(line)).collect();
    assert!(growing.is_empty(), "requests depend on the size: {growing:#?}");
}

#[test]
fn at_4_vpools() {
    NEW.check(4);
}

#[test]
fn at_64_vpools() {
    NEW.check(64);
}

#[test]
fn at_1024_vpools() {
    NEW.check(1024);
}

#[test]
fn of_sx_at_4_vpools() {
    STRIPED.check(4);
}

#[test]
fn of_sx_at_64_vpools() {
    STRIPED.check(64);
}

#[test]
fn of_sx_at_1024_vpools() {
    STRIPED.check(1024);
}

#[test]
fn a_change_waits_briefly_for_a_thousand_readers() {
    let waits =
        [1, 1000].map(|readers| daos_sim::mounts::crowd::wait_of_a_change(readers).expect("all see it"));
    println!("{waits:?}");
    assert!(waits[1].as_millis() <= 300);
}
