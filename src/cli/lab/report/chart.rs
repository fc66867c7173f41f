//! Draws a chart as SVG with plotters.
//!
//! Each series is drawn as a separate layer in the same coordinates, so that the page can hide or highlight it.

use std::ops::Range;

use html_escape::encode_double_quoted_attribute;
use plotters::coord::types::RangedCoordf64;
use plotters::prelude::*;

pub(super) type DrawError = DrawingAreaErrorKind<std::io::Error>;
type Plot<'a, 'b> = ChartContext<'a, SVGBackend<'b>, Cartesian2d<RangedCoordf64, RangedCoordf64>>;
type Pixel = (i32, i32);

const SIZE: (u32, u32) = (960, 380);
const FONT: (&str, u32) = ("sans-serif", 16);
const LINE_HEIGHT: i32 = 19;
const CHARACTER_WIDTH: i32 = 10;
const MARGIN: i32 = 12;
const LEADER_WIDTH: i32 = 24;
const INK: RGBColor = RGBColor(55, 62, 72);
const PALETTE: [u32; 10] =
    [0xd55e00, 0x0072b2, 0x8c6d31, 0xcc3f97, 0x00875f, 0x6f4cc3, 0xc28a00, 0x1f9fc4, 0x556070, 0x7a9a01];

/// Returns a setting's colour as `0xRRGGBB`.
pub(super) fn colour(setting: usize) -> u32 {
    PALETTE[setting % PALETTE.len()]
}

/// A chart whose x axis starts at zero and whose y axis shows a share.
pub(super) struct Chart {
    pub(super) x_label: &'static str,
    pub(super) y_label: &'static str,
    pub(super) x_max: f64,
    pub(super) y_range: Range<f64>,
    /// Shaded and named ranges of x.
    pub(super) bands: Vec<(Range<f64>, String)>,
    /// A grey line through the best trade-offs.
    pub(super) frontier: Vec<(f64, f64)>,
    /// Whether the series are lines, which are labelled in the right margin, or single points.
    pub(super) has_lines: bool,
    /// One series per setting.
    pub(super) series: Vec<Series>,
}

/// The data of one setting.
#[derive(Default)]
pub(super) struct Series {
    pub(super) points: Vec<Point>,
    /// A dashed curve to compare the points with. Without one, a solid line joins the points.
    pub(super) reference: Vec<(f64, f64)>,
    pub(super) label: Option<String>,
    pub(super) ringed: bool,
}

/// A measured value.
pub(super) struct Point {
    pub(super) at: (f64, f64),
    pub(super) error_bar: Option<[f64; 2]>,
    pub(super) tooltip: String,
}

impl Chart {
    pub(super) fn render(&self) -> Result<String, DrawError> {
        let (width, height) = SIZE;
        let title = format!("{} against {}", self.y_label, self.x_label);
        let mut svg = format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" role=\"img\" \
             aria-label=\"{title}\"><rect width=\"100%\" height=\"100%\" fill=\"white\"/>"
        );
        let mut labels = Labels::default();
        svg += &self.layer(|plot| self.draw_frame(plot, &mut labels))?;
        // Labels extend to the right, so placing them from the right keeps their leader lines clear of other labels.
        let mut ordered: Vec<_> = self.series.iter().enumerate().collect();
        let first_x = |series: &Series| series.points.first().map_or(0.0, |point| point.at.0);
        ordered.sort_by(|(_, a), (_, b)| first_x(b).total_cmp(&first_x(a)));
        for (setting, series) in ordered {
            let [_, red, green, blue] = colour(setting).to_be_bytes();
            let mut targets = String::new();
            let layer = self.layer(|plot| {
                targets.extend(
                    series.points.iter().map(|point| hover_target(plot.backend_coord(&point.at), &point.tooltip)),
                );
                let colour = RGBColor(red, green, blue);
                series.draw(plot, colour)?;
                match series.label.as_ref().zip(series.points.last()) {
                    Some((text, end)) if self.has_lines => self.draw_line_label(plot, setting, text, end.at, colour),
                    Some((text, point)) => labels.draw(plot, text, point.at, colour),
                    None => Ok(()),
                }
            })?;
            svg += &format!("<g data-setting=\"{setting}\">{layer}{targets}</g>\n");
        }
        Ok(svg + "</svg>\n")
    }

    /// Draws a line's name in the right margin, with a leader from its end. Names are in the order of the line ends.
    fn draw_line_label(
        &self,
        plot: &mut Plot<'_, '_>,
        setting: usize,
        text: &str,
        end: (f64, f64),
        colour: RGBColor,
    ) -> Result<(), DrawError> {
        let labelled = self.series.iter().enumerate().filter(|(_, series)| series.label.is_some());
        let mut rows: Vec<(i32, usize)> = labelled
            .filter_map(|(index, series)| Some((plot.backend_coord(&series.points.last()?.at).1, index)))
            .collect();
        rows.sort_unstable();
        let mut row = i32::MIN;
        let lowest = plot.backend_coord(&(0.0, self.y_range.start)).1;
        for (rank, (y, index)) in rows.iter().enumerate() {
            let space_below = (rows.len() - 1 - rank) as i32 * LINE_HEIGHT;
            row = (*y).max(row + LINE_HEIGHT).min(lowest - space_below);
            if *index == setting {
                break;
            }
        }
        let (x, y) = plot.backend_coord(&end);
        let across = SIZE.0 as i32 - self.right_margin() + LEADER_WIDTH - x;
        let down = row - y;
        let leader = PathElement::new([(0, 0), (across - 3, down)], colour.mix(0.4));
        let text = Text::new(text.to_owned(), (across, down - LINE_HEIGHT / 3), FONT.into_font().color(&colour));
        plot.draw_series([EmptyElement::at(end) + leader + text]).map(drop)
    }

    fn right_margin(&self) -> i32 {
        if !self.has_lines {
            return MARGIN;
        }

        let labels = self.series.iter().filter_map(|series| series.label.as_ref());
        labels.map(|label| LEADER_WIDTH + CHARACTER_WIDTH * label.chars().count() as i32).fold(MARGIN, i32::max)
    }

    fn layer(&self, draw: impl FnOnce(&mut Plot<'_, '_>) -> Result<(), DrawError>) -> Result<String, DrawError> {
        let mut svg = String::new();
        {
            let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
            let x = padded(0.0..self.x_max, 0.015);
            let y = padded(self.y_range.clone(), 0.06);
            let mut builder = ChartBuilder::on(&area);
            builder
                .margin(MARGIN)
                .margin_top(24)
                .margin_right(self.right_margin())
                .x_label_area_size(45)
                .y_label_area_size(70);
            draw(&mut builder.build_cartesian_2d(x, y)?)?;
            area.present()?;
        }
        Ok(svg)
    }

    fn draw_frame(&self, plot: &mut Plot<'_, '_>, labels: &mut Labels) -> Result<(), DrawError> {
        // Adding zero turns -0 into 0.
        let tick = |value: f64| (value * 1e4).round() / 1e4 + 0.0;
        plot.configure_mesh()
            .max_light_lines(0)
            .y_labels(7)
            .bold_line_style(INK.mix(0.1))
            .axis_style(INK.mix(0.5))
            .label_style(FONT.into_font().color(&INK))
            .x_desc(self.x_label)
            .y_desc(self.y_label)
            .x_label_formatter(&|x| tick(*x).to_string())
            .y_label_formatter(&|y| format!("{}%", tick(y * 100.0)))
            .draw()?;
        plot.draw_series(LineSeries::new(self.frontier.clone(), INK.mix(0.2).stroke_width(2)))?;
        let y = plot.y_range();
        if !self.frontier.is_empty() {
            let caption = "Rings and grey line: best trade-offs";
            let caption = Text::new(
                caption,
                (-CHARACTER_WIDTH * caption.len() as i32 * 3 / 4, -20),
                FONT.into_font().color(&INK),
            );
            plot.draw_series([EmptyElement::at((self.x_max, y.end)) + caption])?;
        }
        for (x, name) in &self.bands {
            plot.draw_series([Rectangle::new([(x.start, y.start), (x.end, y.end)], INK.mix(0.09).filled())])?;
            labels.draw(plot, name, (x.start, y.end), INK)?;
        }
        Ok(())
    }
}

impl Series {
    fn draw(&self, plot: &mut Plot<'_, '_>, colour: RGBColor) -> Result<(), DrawError> {
        let positions = || self.points.iter().map(|point| point.at);
        if self.reference.is_empty() {
            plot.draw_series(LineSeries::new(positions(), colour.stroke_width(2)))?;
        } else {
            plot.draw_series(DashedLineSeries::new(self.reference.clone(), 7, 5, colour.stroke_width(2)))?;
        }
        for &Point { at: (x, y), error_bar, .. } in &self.points {
            plot.draw_series(error_bar.map(|[low, high]| ErrorBar::new_vertical(x, low, y, high, colour.filled(), 8)))?;
        }
        if self.ringed {
            plot.draw_series(positions().map(|at| Circle::new(at, 9, colour.stroke_width(2))))?;
        }
        Ok(())
    }
}

/// The horizontal and vertical extent of each label drawn so far, including its leader line.
#[derive(Default)]
struct Labels(Vec<(Range<i32>, Range<i32>)>);

impl Labels {
    /// Draws text beside a point, moving it towards the middle of the chart until it overlaps no other label.
    fn draw(&mut self, plot: &mut Plot<'_, '_>, text: &str, at: (f64, f64), colour: RGBColor) -> Result<(), DrawError> {
        let (x, y) = plot.backend_coord(&at);
        let width = CHARACTER_WIDTH * text.chars().count() as i32;
        let left = (x + 6).min(SIZE.0 as i32 - width);
        let mut top = y - 23;
        let step = if y < SIZE.1 as i32 / 2 { LINE_HEIGHT } else { -LINE_HEIGHT };
        let overlap = |a: &Range<i32>, b: Range<i32>| a.start < b.end && b.start < a.end;
        while self
            .0
            .iter()
            .any(|(across, down)| overlap(across, left..left + width) && overlap(down, top..top + LINE_HEIGHT))
        {
            top += step;
        }
        self.0.push((left..left + width, top.min(y)..y.max(top + LINE_HEIGHT)));
        let middle = top - y + LINE_HEIGHT / 3;
        let leader = PathElement::new([(0, 0), (0, middle), (4, middle)], colour.mix(0.5));
        let text = Text::new(text.to_owned(), (left - x, top - y), FONT.into_font().color(&colour));
        plot.draw_series([EmptyElement::at(at) + leader + text]).map(drop)
    }
}

fn hover_target((x, y): Pixel, tooltip: &str) -> String {
    format!(
        r#"<circle cx="{x}" cy="{y}" r="9" fill-opacity="0" data-tip="{}"/>"#,
        encode_double_quoted_attribute(tooltip)
    )
}

fn padded(range: Range<f64>, share: f64) -> Range<f64> {
    let margin = (range.end - range.start) * share;
    range.start - margin..range.end + margin
}
