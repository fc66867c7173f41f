//! Streams the values of JSON documents, which may be much larger than a row.

use serde::de::{DeserializeOwned, IgnoredAny};

use super::error::{FileError, NO_BREAK_SPACES, RowError};
use super::input::Input;

pub(super) const WHITESPACE: &[u8] = b" \t\r\n";
/// The value of `--rows` for rows that are not nested.
pub(super) const TOP_LEVEL: &str = ".";
/// Maximum number of objects around an array of rows.
const MAX_DEPTH: usize = 64;

/// A step through the file.
pub(super) enum Event {
    /// An array starts at [`Walker::path`].
    Array,
    /// An array element or a top-level value, which is now the input's row. It starts on this line.
    Value(u64),
    /// The field at [`Walker::path`] has a value other than an object or array.
    Scalar,
    /// A top-level object that was entered has ended.
    DocumentEnd,
}

#[derive(Clone, Copy, PartialEq)]
enum Position {
    TopLevel,
    BeforeElement,
    AfterElement,
    BeforeField,
    AfterField,
}

pub(super) struct Walker {
    pub(super) input: Input,
    /// Whether to look for arrays inside top-level objects, instead of returning those objects.
    enters_objects: bool,
    /// The current field of each open object.
    fields: Vec<String>,
    position: Position,
}

impl Walker {
    pub(super) fn new(input: Input, enters_objects: bool) -> Self {
        Self { input, enters_objects, fields: Vec::new(), position: Position::TopLevel }
    }

    /// Returns the fields that lead to the current value, joined by dots.
    pub(super) fn path(&self) -> String {
        self.fields.join(".")
    }

    /// Returns the next event, or `None` at the end of the file.
    pub(super) fn next(&mut self) -> Result<Option<Event>, FileError> {
        use Position::{AfterElement, AfterField, BeforeElement, BeforeField, TopLevel};
        loop {
            let next = self.input.skip_any(WHITESPACE)?;
            let line = self.input.start_row();
            let expected = |expected| Err(FileError::Expected { line, expected });
            match (self.position, next) {
                (TopLevel, None) => return Ok(None),
                (BeforeElement | AfterElement, None) => {
                    return expected("] to close the array; the file may be truncated");
                }
                (_, None) => return expected("} to close the object; the file may be truncated"),
                (_, Some(0x80..)) if self.input.row_and_next().starts_with(NO_BREAK_SPACES) => {
                    return Err(FileError::Syntax { line, source: RowError::JsonNoBreakSpace });
                }
                (TopLevel, Some(b'[')) => return self.skip_to(BeforeElement).map(|()| Some(Event::Array)),
                (TopLevel, Some(b'{')) if self.enters_objects => self.enter_object()?,
                (AfterElement, Some(b',')) => self.skip_to(BeforeElement)?,
                (AfterField, Some(b',')) => self.skip_to(BeforeField)?,
                (BeforeElement | AfterElement, Some(b']')) => self.close()?,
                (BeforeField | AfterField, Some(b'}')) => {
                    self.fields.pop();
                    self.close()?;
                    if self.fields.is_empty() {
                        return Ok(Some(Event::DocumentEnd));
                    }
                }
                (AfterElement, _) => return expected("a comma or ] after the row"),
                (AfterField, _) => return expected("a comma or } after the field"),
                (BeforeField, _) => match self.field_name()? {
                    Some(b'[') => return self.skip_to(BeforeElement).map(|()| Some(Event::Array)),
                    Some(b'{') => self.enter_object()?,
                    first => {
                        self.value(first)?;
                        self.position = AfterField;
                        return Ok(Some(Event::Scalar));
                    }
                },
                (_, Some(b'-' | b'0'..=b'9')) if self.fields.is_empty() => {
                    return expected("a JSON object, not a number");
                }
                (TopLevel | BeforeElement, first) => {
                    self.value(first)?;
                    if self.position == BeforeElement {
                        self.position = AfterElement;
                    }
                    return Ok(Some(Event::Value(line)));
                }
            }
        }
    }

    /// Skips one punctuation mark.
    fn skip_to(&mut self, position: Position) -> Result<(), FileError> {
        self.position = position;
        self.input.skip_byte()
    }

    fn enter_object(&mut self) -> Result<(), FileError> {
        if self.fields.len() == MAX_DEPTH {
            return Err(FileError::TooDeep { line: self.input.line(), max: MAX_DEPTH });
        }
        self.fields.push(String::new());
        self.skip_to(Position::BeforeField)
    }

    fn close(&mut self) -> Result<(), FileError> {
        self.skip_to(if self.fields.is_empty() { Position::TopLevel } else { Position::AfterField })
    }

    /// Reads a field's name and colon, and returns the first byte of its value.
    fn field_name(&mut self) -> Result<Option<u8>, FileError> {
        let name = self.parse()?;
        self.fields.pop();
        self.fields.push(name);
        if self.input.skip_any(WHITESPACE)? != Some(b':') {
            return Err(FileError::Expected { line: self.input.line(), expected: "a colon after the field's name" });
        }
        self.input.skip_byte()?;
        self.input.skip_any(WHITESPACE)
    }

    /// Reads the value that starts with `first` as the input's row.
    fn value(&mut self, first: Option<u8>) -> Result<(), FileError> {
        self.input.start_row();
        match first {
            // The parser would consume the byte after a number.
            Some(b'-' | b'0'..=b'9') => self.input.skip_any(b"+-.0123456789Ee").map(drop),
            _ => self.parse::<IgnoredAny>().map(drop),
        }
    }

    fn parse<T: DeserializeOwned>(&mut self) -> Result<T, FileError> {
        let line = self.input.line();
        let parsed = T::deserialize(&mut serde_json::Deserializer::from_reader(&mut self.input));
        parsed.map_err(|error| {
            if error.is_io() {
                self.input.error(error)
            } else {
                let line = line + error.line().saturating_sub(1) as u64;
                FileError::Syntax { line, source: RowError::of_json(error, &self.input.row_and_next()) }
            }
        })
    }
}
