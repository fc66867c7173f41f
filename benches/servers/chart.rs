//! Draws grids of horizontal bar charts as SVG. Each chart has its own linear scale, starting at zero.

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

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

pub(crate) fn render(title: &str, panels: &[Panel], columns: usize) -> Result<String> {
    let rows = panels.len().div_ceil(columns);
    let lines_per_panel = panels.iter().map(|panel| panel.bars.len()).fold(0, usize::max) + 2;
    let (width, height) = (PANEL_WIDTH, LINE_HEIGHT * lines_per_panel as i32);
    let size = (width as u32 * columns as u32, height as u32 * rows as u32 + 2 * LINE_HEIGHT as u32);
    let mut svg = String::new();
    {
        let root = SVGBackend::with_string(&mut svg, size).into_drawing_area();
        root.fill(&WHITE)?;
        root.draw_text(title, &font(19, FontStyle::Bold, HPos::Left), (12, LINE_HEIGHT))?;
        let grid = root.margin(2 * LINE_HEIGHT, 0, 0, 0).split_evenly((rows, columns));
        panels.iter().zip(&grid).try_for_each(|(panel, area)| panel.draw(area))?;
        root.present()?;
    }
    Ok(svg)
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
