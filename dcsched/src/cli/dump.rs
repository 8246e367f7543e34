//! `dcsched dump`: the journal, one record a line.

use super::{CliError, print_notice};
use dc_model::exit;
use dcsched::daemon::journal::records;
use dcsched_store::{DumpFormat, StoreTail};
use std::io::Write;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub struct DumpArgs {
    /// Print one JSON object a line
    #[arg(long)]
    json: bool,
    /// The state directory
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

/// Prints the journal. If it is damaged, prints all records before the damage and then the error.
pub fn run(args: &DumpArgs, out: &mut dyn Write) -> Result<u8, CliError> {
    let format = if args.json { DumpFormat::Json } else { DumpFormat::Text };
    let tail = dcsched_store::dump(&args.dir, &records::describe_journal_record, format, out)??;
    if tail != StoreTail::Clean {
        out.flush()?;
        print_notice(&tail.to_string());
    }
    Ok(exit::OK)
}
