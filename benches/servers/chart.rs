//! Draws grids of horizontal bar charts, and of timelines, as SVG. Each chart has its own linear scale, starting at zero.

use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use crate::Result;
use crate::report::number;

const PANEL_WIDTH: i32 = 290;
const LABEL_WIDTH: i32 = 115;
const LONGEST_BAR: f64 = 115.0;
const LINE_HEIGHT: i32 = 20;
const INK: RGBColor = RGBColor(55, 62, 72);
const HIGHLIGHT: RGBColor = RGBColor(0, 114, 178);
/// The colours of the lines that are not highlighted.
const CONTRASTS: [RGBColor; 2] = [RGBColor(213, 94, 0), RGBColor(0, 158, 115)];
const MUTED: RGBColor = RGBColor(165, 173, 184);

pub(crate) struct Panel {
    pub(crate) title: String,
    pub(crate) bars: Vec<Bar>,
}

pub(crate) struct Bar {
    pub(crate) label: String,
    pub(crate) value: f64,
    pub(crate) highlighted: bool,
}

/// A value for each second.
pub(crate) struct Line {
    pub(crate) label: &'static str,
    pub(crate) values: Vec<f64>,
    pub(crate) highlighted: bool,
}

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

pub(crate) fn render(title: &str, panels: &[Panel], columns: usize) -> Result<String> {
    let rows = panels.len().div_ceil(columns);
    let lines_per_panel = panels.iter().map(|panel| panel.bars.len()).fold(0, usize::max) + 2;
    render_grid(title, (rows, columns), (PANEL_WIDTH, LINE_HEIGHT * lines_per_panel as i32), panels, Panel::draw)
}

/// Draws panels, each with a title and lines, above each other.
pub(crate) fn render_timelines(title: &str, panels: &[(&str, Vec<Line>)]) -> Result<String> {
    render_grid(title, (panels.len(), 1), (3 * PANEL_WIDTH, 11 * LINE_HEIGHT), panels, draw_timeline)
}

fn render_grid<P>(
    title: &str,
    (rows, columns): (usize, usize),
    (width, height): (i32, i32),
    panels: &[P],
    draw: fn(&P, &Area<'_>) -> Result<()>,
) -> Result<String> {
    let size = (width as u32 * columns as u32, height as u32 * rows as u32 + 2 * LINE_HEIGHT as u32);
    let mut svg = String::new();
    {
        let root = SVGBackend::with_string(&mut svg, size).into_drawing_area();
        root.fill(&WHITE)?;
        root.draw_text(title, &font(19, FontStyle::Bold, HPos::Left), (12, LINE_HEIGHT))?;
        let grid = root.margin(2 * LINE_HEIGHT, 0, 0, 0).split_evenly((rows, columns));
        panels.iter().zip(&grid).try_for_each(|(panel, area)| draw(panel, area))?;
        root.present()?;
    }
    Ok(svg)
}

fn draw_timeline((title, lines): &(&str, Vec<Line>), area: &Area<'_>) -> Result<()> {
    area.draw_text(title, &font(16, FontStyle::Bold, HPos::Left), (12, LINE_HEIGHT / 2))?;
    let seconds = lines.iter().map(|line| line.values.len()).fold(1, usize::max);
    let largest = lines.iter().flat_map(|line| &line.values).copied().fold(5.0, f64::max);
    let mut chart = ChartBuilder::on(area)
        .margin(LINE_HEIGHT)
        .margin_top(3 * LINE_HEIGHT / 2)
        .x_label_area_size(LINE_HEIGHT)
        .y_label_area_size(2 * LINE_HEIGHT)
        .build_cartesian_2d(0..seconds, 0.0..largest)?;
    chart
        .configure_mesh()
        .disable_mesh()
        .y_labels(5)
        .label_style(("sans-serif", 15, &INK))
        .x_label_formatter(&|second| format!("{second} s"))
        .y_label_formatter(&|value| format!("{value:.0}"))
        .draw()?;
    let legend_start = 2 * PANEL_WIDTH - (lines.len() as i32 - 2) * LABEL_WIDTH;
    let mut contrasts = CONTRASTS.into_iter();
    for (line, column) in lines.iter().zip(0..) {
        let colour = if line.highlighted { HIGHLIGHT } else { contrasts.next().unwrap_or(MUTED) };
        chart.draw_series(LineSeries::new(line.values.iter().copied().enumerate(), colour.stroke_width(2)))?;
        let legend = font(15, FontStyle::Bold, HPos::Left).color(&colour);
        area.draw_text(line.label, &legend, (legend_start + column * LABEL_WIDTH, LINE_HEIGHT / 2))?;
    }
    Ok(())
}

impl Panel {
    fn draw(&self, area: &Area<'_>) -> Result<()> {
        area.draw_text(&self.title, &font(16, FontStyle::Bold, HPos::Left), (12, LINE_HEIGHT / 2))?;
        let largest = self.bars.iter().map(|bar| bar.value).fold(0.0, f64::max);
        for (bar, line) in self.bars.iter().zip(1..) {
            let middle = line * LINE_HEIGHT + LINE_HEIGHT / 2;
            let end = LABEL_WIDTH + (bar.value / largest * LONGEST_BAR).ceil() as i32;
            let colour = if bar.highlighted { HIGHLIGHT } else { MUTED };
            area.draw_text(&bar.label, &font(15, FontStyle::Normal, HPos::Right), (LABEL_WIDTH - 6, middle))?;
            area.draw(&Rectangle::new([(LABEL_WIDTH, middle - 7), (end, middle + 7)], colour.filled()))?;
            area.draw_text(&number(bar.value), &font(15, FontStyle::Normal, HPos::Left), (end + 5, middle))?;
        }
        Ok(())
    }
}

fn font(size: u32, style: FontStyle, alignment: HPos) -> TextStyle<'static> {
    ("sans-serif", size, style).into_font().color(&INK).pos(Pos::new(alignment, VPos::Center))
}
