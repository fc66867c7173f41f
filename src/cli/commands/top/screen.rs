//! Draws the dashboard on a terminal of at least 80 columns.

use ratatui::Frame;
use ratatui::layout::{Alignment, Constraint, Layout};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Cell, Paragraph, Row, Table, Wrap};

use super::rates::{ClusterStats, NodeRates};

/// Sort order of the node table.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum Sort {
    /// By name.
    #[default]
    Name,
    /// Most reads first.
    Reads,
    /// Most writes first.
    Writes,
    /// The slowest first.
    Latency,
    /// Most hints first.
    Hints,
}

impl Sort {
    /// Returns the next sort order, wrapping around.
    pub(super) const fn next(self) -> Self {
        match self {
            Self::Name => Self::Reads,
            Self::Reads => Self::Writes,
            Self::Writes => Self::Latency,
            Self::Latency => Self::Hints,
            Self::Hints => Self::Name,
        }
    }

    const fn label(self) -> &'static str {
        match self {
            Self::Name => "name",
            Self::Reads => "reads",
            Self::Writes => "writes",
            Self::Latency => "p99",
            Self::Hints => "hints",
        }
    }

    fn key(self, node: &NodeRates) -> f64 {
        match self {
            Self::Name => 0.0,
            Self::Reads => node.reads,
            Self::Writes => node.writes,
            Self::Latency => node.read_p99.unwrap_or_default().max(node.write_p99.unwrap_or_default()),
            Self::Hints => node.hints,
        }
    }
}

/// The dashboard's data and display options.
#[derive(Clone, Default, Debug)]
pub(super) struct View {
    pub(super) picture: ClusterStats,
    pub(super) sort: Sort,
    pub(super) colour: bool,
    /// Whether the columns are explained.
    pub(super) help: bool,
}

/// Help text for each column.
const COLUMNS: [(&str, &str); 6] = [
    ("READS/S WRITE/S", "requests per second that the node coordinated"),
    ("P50 P99", "median and 99th percentile latency"),
    ("FAIL/S", "requests per second rejected or with unknown outcome"),
    ("HINTS", "writes kept on the node for members that missed them"),
    ("FIXED/S", "keys per second fixed by read repair and anti-entropy"),
    ("FREE", "how much of the disk is free"),
];

/// Minimum width of the name and state columns together.
const MIN_NAME_AND_STATE_WIDTH: u16 = 21;

fn rate(number: f64) -> String {
    match number {
        _ if number == 0.0 => "-".into(),
        _ if number < 10.0 => format!("{number:.1}"),
        _ if number < 100_000.0 => format!("{number:.0}"),
        _ => format!("{:.0}k", number / 1e3),
    }
}

fn time(seconds: Option<f64>) -> String {
    match seconds {
        None => "-".into(),
        Some(seconds) if !seconds.is_finite() => "long".into(),
        Some(seconds) if seconds < 0.001 => format!("{:.0}us", seconds * 1e6),
        Some(seconds) if seconds < 1.0 => format!("{}ms", (seconds * 1e4).round() / 10.0),
        Some(seconds) => format!("{seconds:.1}s"),
    }
}

pub(super) fn draw(frame: &mut Frame<'_>, view: &View) {
    let ClusterStats { health, layout, nodes, levels, siblings, warnings: attention } = &view.picture;
    let colour = |colour| if view.colour { Style::new().fg(colour) } else { Style::new() };
    let of_state = |state: &str| match state {
        "up" | "ok" => colour(Color::Green),
        "down" | "not_serving" => colour(Color::Red),
        _ => colour(Color::Yellow),
    };
    let height = |rows: usize| Constraint::Length(u16::try_from(rows).unwrap_or(u16::MAX).saturating_add(2));
    let parts =
        [Constraint::Length(2), height(nodes.len()), height(levels.len()), Constraint::Min(0), Constraint::Length(1)];
    let [head, members, by_level, notes, foot] = Layout::vertical(parts).areas(frame.area());

    let up = nodes.iter().filter(|node| matches!(node.state.as_str(), "up" | "degraded")).count();
    let whole = |number: f64| if number == 0.0 { "0".to_owned() } else { rate(number) };
    let sum = |select: fn(&NodeRates) -> f64| whole(nodes.iter().map(select).sum());
    let line = Line::from(vec![
        Span::styled(health.clone(), of_state(health).add_modifier(Modifier::BOLD)),
        Span::raw(format!(
            "  {up} of {} up  layout {layout}  reads {}/s  writes {}/s  siblings {}/s",
            nodes.len(),
            sum(|node| node.reads),
            sum(|node| node.writes),
            whole(*siblings)
        )),
    ]);
    frame.render_widget(Paragraph::new(line), head);

    let mut nodes: Vec<&NodeRates> = nodes.iter().collect();
    nodes.sort_by(|one, other| {
        view.sort.key(other).total_cmp(&view.sort.key(one)).then_with(|| one.name.cmp(&other.name))
    });
    let right = |text: String| Cell::new(Line::from(text).alignment(Alignment::Right));
    let bold = Style::new().add_modifier(Modifier::BOLD);
    let header = |names: &[&str], left: usize| {
        let cell = |(at, name): (usize, &&str)| {
            if at < left { Cell::new((*name).to_owned()) } else { right((*name).to_owned()) }
        };
        Row::new(names.iter().enumerate().map(cell)).style(bold)
    };
    let row = |node: &&NodeRates| {
        let free = node.free.map_or_else(|| "-".into(), |free| format!("{:.0}%", free * 100.0));
        Row::new(vec![
            Cell::new(node.name.clone()),
            Cell::new(Span::styled(node.state.clone(), of_state(&node.state))),
            right(rate(node.reads)),
            right(time(node.read_p99)),
            right(rate(node.writes)),
            right(time(node.write_p99)),
            right(rate(node.failed)),
            right(rate(node.hints)),
            right(rate(node.repaired)),
            right(free),
        ])
    };
    let state_width = if nodes.iter().any(|node| node.state == "degraded") { 8 } else { 7 };
    let numbers: [u16; 9] = [state_width, 7, 6, 7, 6, 6, 6, 7, 5];
    // Size the column to the longest name, so that the numbers stay beside the names on a wide terminal.
    let longest = nodes.iter().map(|node| node.name.chars().count()).max().unwrap_or_default();
    let free_width = members.width.saturating_sub(numbers.iter().map(|width| width + 1).sum());
    let first = u16::try_from(longest).unwrap_or(u16::MAX).min(free_width).max(MIN_NAME_AND_STATE_WIDTH - state_width);
    let widths = std::iter::once(first).chain(numbers).map(Constraint::Length);
    let names = ["NODE", "STATE", "READS/S", "P99", "WRITE/S", "P99", "FAIL/S", "HINTS", "FIXED/S", "FREE"];
    frame.render_widget(Table::new(nodes.iter().map(row), widths).header(header(&names, 2)), members);

    let row = |level: &super::rates::LevelRates| {
        let numbers = [
            rate(level.reads),
            time(level.read_p50),
            time(level.read_p99),
            rate(level.writes),
            time(level.write_p50),
            time(level.write_p99),
        ];
        Row::new(std::iter::once(Cell::new(level.level.clone())).chain(numbers.map(right)))
    };
    let widths = [Constraint::Length(13)].into_iter().chain([Constraint::Length(8); 6]);
    let names = ["LEVEL", "READS/S", "P50", "P99", "WRITE/S", "P50", "P99"];
    frame.render_widget(Table::new(levels.iter().map(row), widths).header(header(&names, 1)), by_level);

    let item = |item: &crate::kv::admin::HealthWarning| {
        let style = colour(if item.is_note() { Color::Yellow } else { Color::Red });
        let code = Span::styled(format!("{}: ", item.code), style);
        Line::from(vec![code, Span::raw(item.text.clone())])
    };
    let describe = |(column, what): &(&str, &str)| Line::from(format!("{column:<16} {what}"));
    let text: Vec<Line<'_>> =
        if view.help { COLUMNS.iter().map(describe).collect() } else { attention.iter().map(item).collect() };
    frame.render_widget(Paragraph::new(text).wrap(Wrap { trim: false }), notes);
    let keys = format!("q quit   s sort (by {})   h help", view.sort.label());
    frame.render_widget(Paragraph::new(keys).style(Style::new().add_modifier(Modifier::DIM)), foot);
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::super::rates::LevelRates;
    use super::*;
    use crate::kv::admin::HealthWarning;

    fn view() -> View {
        let node = |name: &str, state: &str, reads, p99| NodeRates {
            name: name.into(),
            state: state.into(),
            reads,
            writes: 1_234.4,
            read_p99: p99,
            write_p99: Some(0.0025),
            failed: 0.5,
            hints: 1_234_567.0,
            repaired: 0.0,
            free: Some(0.42),
        };
        let picture = ClusterStats {
            health: "degraded".into(),
            layout: 7,
            nodes: vec![node("n1", "up", 10.0, Some(0.0004)), node("n2", "syncing", 99_999.0, None)],
            levels: vec![LevelRates {
                level: "local_quorum".into(),
                reads: 12.0,
                read_p50: Some(0.1),
                ..LevelRates::default()
            }],
            siblings: 0.0,
            warnings: vec![HealthWarning {
                code: "member_down".into(),
                text: "n3 is down: it is silent".into(),
                command: String::new(),
            }],
        };
        View { picture, ..View::default() }
    }

    fn render_lines(view: &View, width: u16, height: u16) -> Vec<String> {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        terminal.draw(|frame| draw(frame, view)).unwrap();
        let buffer = terminal.backend().buffer().clone();
        let line = |row| (0..width).map(|column| buffer[(column, row)].symbol()).collect::<String>();
        (0..height).map(|row| line(row).trim_end().to_owned()).collect()
    }

    #[test]
    fn everything_fits_eighty_columns() {
        let lines = [
            "degraded  1 of 2 up  layout 7  reads 100k/s  writes 2469/s  siblings 0/s",
            "",
            "NODE           STATE   READS/S    P99 WRITE/S    P99 FAIL/S  HINTS FIXED/S  FREE",
            "n1             up           10  400us    1234  2.5ms    0.5  1235k       -   42%",
            "n2             syncing   99999      -    1234  2.5ms    0.5  1235k       -   42%",
            "",
            "LEVEL          READS/S      P50      P99  WRITE/S      P50      P99",
            "local_quorum        12    100ms        -        -        -        -",
            "",
            "member_down: n3 is down: it is silent",
            "",
            "",
            "",
            "q quit   s sort (by name)   h help",
        ];
        assert_eq!(render_lines(&view(), 80, 14), lines);
        assert_eq!(render_lines(&view(), 200, 14)[3], lines[3], "the numbers stay beside the names");
    }

    #[test]
    fn a_degraded_node_counts_as_up_and_fits_eighty_columns() {
        let mut view = view();
        view.picture.nodes[1].state = "degraded".into();
        let lines = render_lines(&view, 80, 14);
        assert!(lines[0].contains("2 of 2 up"), "{lines:?}");
        assert_eq!(lines[4], "n2            degraded   99999      -    1234  2.5ms    0.5  1235k       -   42%");
    }

    #[test]
    fn the_columns_are_explained() {
        let lines = render_lines(&View { help: true, ..view() }, 80, 24);
        for (column, _) in COLUMNS {
            assert!(lines.iter().any(|line| line.starts_with(column)), "{column}: {lines:?}");
        }
        assert!(lines.iter().all(|line| !line.starts_with("member_down")), "{lines:?}");
    }

    #[test]
    fn sort_key_reorders_nodes_and_cycles() {
        let mut view = view();
        view.sort = view.sort.next();
        let lines = render_lines(&view, 80, 14);
        assert!(lines[3].starts_with("n2") && lines[13].contains("(by reads)"), "{lines:?}");
        let all = std::iter::successors(Some(Sort::Name), |sort| Some(sort.next())).skip(1);
        assert_eq!(all.take_while(|sort| *sort != Sort::Name).count(), 4);
    }
}
