//! Draws the store benchmark's results as an SVG, with a column for each load. A column shows the
//! rate over the course of the load, and below it bars for some of the other figures.

use std::path::Path;

use anyhow::Result;
use plotters::{coord::Shift, prelude::*};

use super::{
    figures::PARTS,
    report::{Compared, ROWS, of},
};

const COLOURS: [RGBColor; 3] = [
    RGBColor(11, 92, 173),
    RGBColor(194, 65, 12),
    RGBColor(87, 96, 106),
];
const FONT: (&str, u32) = ("sans-serif", 15);
/// The rows of the report that get bars.
const BARS: std::ops::Range<usize> = 1..7;
/// In pixels: a column's width, and the heights of its lines and its bars.
const COLUMN: u32 = 480;
const LINES: u32 = 320;
const BAR_ROWS: u32 = 270;

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

pub(super) fn draw(all: &[Compared], count: u64, path: &Path) -> Result<()> {
    let size = (COLUMN * all.len() as u32, LINES + BAR_ROWS);
    let sheet = SVGBackend::new(path, size).into_drawing_area();
    sheet.fill(&WHITE)?;
    for (column, compared) in sheet.split_evenly((1, all.len())).iter().zip(all) {
        let (top, bottom) = column.margin(8, 0, 8, 16).split_vertically(LINES);
        rates(&top, compared, count as f64 / 1e6)?;
        for (area, row) in bottom.split_evenly((BARS.len() / 2, 2)).iter().zip(BARS) {
            bars(area, compared, row)?;
        }
    }
    Ok(sheet.present()?)
}

fn rates(area: &Area<'_>, compared: &Compared, millions: f64) -> Result<()> {
    let line = |rounds| -> Vec<(f64, f64)> {
        let point = |part: usize| {
            let rate = of(rounds, |of| Some(of.parts[part].sessions_per_second))?;
            Some((millions * (part + 1) as f64 / PARTS as f64, rate / 1e3))
        };
        (0..PARTS as usize).filter_map(point).collect()
    };
    let lines: Vec<_> = compared
        .sides
        .iter()
        .map(|(_, rounds)| line(rounds))
        .collect();
    let highest = lines
        .iter()
        .flatten()
        .map(|(_, rate)| *rate)
        .fold(0.0, f64::max);
    let mut chart = ChartBuilder::on(area)
        .caption(compared.shape.name(), ("sans-serif", 19))
        .margin_bottom(12)
        .x_label_area_size(40)
        .y_label_area_size(56)
        .build_cartesian_2d(0.0..millions, 0.0..highest * 1.4)?;
    chart
        .configure_mesh()
        .max_light_lines(0)
        .bold_line_style(BLACK.mix(0.1))
        .label_style(FONT)
        .y_label_formatter(&|rate| format!("{rate:.0}"))
        .x_desc("million sessions stored")
        .y_desc("thousand sessions/s")
        .draw()?;
    for ((line, (name, _)), colour) in lines.into_iter().zip(&compared.sides).zip(COLOURS) {
        let style = colour.stroke_width(2);
        let drawn = chart.draw_series(LineSeries::new(line, style))?;
        drawn
            .label(*name)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], style));
    }
    let mut legend = chart.configure_series_labels();
    Ok(legend
        .position(SeriesLabelPosition::UpperRight)
        .label_font(FONT)
        .draw()?)
}

fn bars(area: &Area<'_>, compared: &Compared, row: usize) -> Result<()> {
    let (name, decimals, figure) = ROWS[row];
    let values = compared
        .sides
        .iter()
        .filter_map(|(_, rounds)| of(rounds, figure));
    let highest = values.clone().fold(f64::MIN_POSITIVE, f64::max);
    area.draw(&Text::new(name, (8, 0), FONT))?;
    for ((value, colour), top) in values.zip(COLOURS).zip([20, 38, 56]) {
        let end = 9 + (value / highest * 150.0) as i32;
        area.draw(&Rectangle::new(
            [(8, top), (end, top + 13)],
            colour.filled(),
        ))?;
        area.draw(&Text::new(
            format!("{value:.decimals$}"),
            (end + 6, top + 2),
            FONT,
        ))?;
    }
    Ok(())
}
