//! The options of `--map`.

use std::ffi::OsString;

#[derive(Clone, PartialEq, Eq, Default, Debug, clap::Args)]
pub struct MapOptions {
    /// Run a shell command on pieces of the files that stand in place of KERNEL; it prints lines of KEY, tab, VALUE
    #[arg(long, value_name = "COMMAND", help_heading = "Work")]
    pub map: Option<OsString>,

    /// Shrink the mapper's output on the nodes
    #[arg(long, value_name = "sum|count|COMMAND", requires = "map", help_heading = "Work")]
    pub(crate) combine: Option<OsString>,

    /// Reduce all lines, sorted by key, to standard output
    #[arg(long, value_name = "sum|count|COMMAND", help_heading = "Work")]
    pub(crate) reduce: Option<OsString>,

    /// The input of one mapper [default: 1/64 of the files, from 1M to 64M]
    #[arg(long, value_name = "SIZE", requires = "map", help_heading = "Work")]
    pub(crate) piece: Option<String>,

    /// What a piece keeps whole: lines, csv, fasta, fastq, sam, vcf, lines:N, separator:TEXT or file [default: recognised]
    #[arg(long, value_name = "FORMAT", requires = "map", help_heading = "Work")]
    pub records: Option<OsString>,

    /// Begin every piece with the first N records of its file, or its first lines that match a pattern such as ^#
    #[arg(long, value_name = "N|^CHARACTER", requires = "map", help_heading = "Work")]
    pub header: Option<String>,

    /// A shell command that prints the mapper's input, given a whole file as $1 and on standard input
    #[arg(long, value_name = "COMMAND", requires = "map", conflicts_with_all = ["records", "header", "piece"], help_heading = "Work")]
    pub(crate) reader: Option<OsString>,

    /// Sort by key, and keep values in the order of the input, or by the whole line [default: key]
    #[arg(long, value_name = "key|line", requires = "map", help_heading = "Work")]
    pub sort: Option<SortOrder>,

    /// Reduce in N subtasks on the nodes, each with a range of the keys
    #[arg(long, value_name = "N", requires_all = ["map", "reduce"], help_heading = "Work")]
    pub(crate) reducers: Option<u32>,

    /// A shell command that puts a reducer's number, from 0, and a tab before each line
    #[arg(long, value_name = "COMMAND", requires = "reducers", help_heading = "Work")]
    pub(crate) partitioner: Option<OsString>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum SortOrder {
    Key,
    Line,
}
