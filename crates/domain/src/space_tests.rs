//! The axes that are cut, for the ways in which files declare theirs.

use super::*;
use crate::netcdf::{NetCdfAttribute, NetCdfDimension, NetCdfType};

/// A header from variables such as `t(t) axis=T`, with `; ` between them. `+` is a space in an attribute, an entry
/// without axes is the feature type, and only the axis `one` has length 1.
fn header(entries: &str) -> NetCdfHeader {
    let mut header = NetCdfHeader::new([]);
    for entry in entries.split("; ") {
        let Some((name, rest)) = entry.split_once('(') else {
            header.attributes.push(NetCdfAttribute::from_text("featureType", entry));
            continue;
        };
        let (axes, attributes) = rest.split_once(')').unwrap();
        let mut variable = NetCdfVariable::new(name, NetCdfType::Float, Vec::new(), Vec::new());
        for axis in axes.split(',') {
            if header.dimensions.iter().all(|it| it.name != axis) {
                let length = if axis == "one" { 1 } else { 4 };
                header.dimensions.push(NetCdfDimension { name: axis.to_owned(), length });
            }
            variable.dimensions.extend(header.dimensions.iter().position(|it| it.name == axis));
        }
        for (key, text) in attributes.split(' ').filter_map(|it| it.split_once('=')) {
            variable.attributes.push(NetCdfAttribute::from_text(key, &text.replace('+', " ")));
        }
        header.variables.push(variable);
    }
    header
}

fn cut(entries: &str, selection: &str) -> String {
    match CutAxes::find(&header(entries), &DomainSelection::parse(selection).unwrap()) {
        Ok(axes) => axes.unwrap().cut.join(","),
        Err(DomainError::NoAxisInSpace { .. }) => "no space".to_owned(),
        Err(DomainError::MapAxesNotLast { axes, .. }) => format!("not {axes}"),
        Err(other) => panic!("{entries}: {other}"),
    }
}

#[test]
fn any_declaration_makes_stations_the_cells() {
    for declaration in [
        "t(t) units=days+since+2000-01-01",
        "t(t) units=hours",
        "t(t) axis=T",
        "t(t) standard_name=time",
        "t(t) calendar=noleap",
        "t(t) _CoordinateAxisType=Time",
        "group/t(t) axis=T",
        "t(t) axis=Z",
        "t(t) positive=down",
        "t(t) units=hPa",
        "t(t) standard_name=height",
        "t(t) standard_name=realization",
        "time(t)",
        "listed(t) units=days+since+2000-01-01",
        "listed(t) positive=up",
        "t(t) axis=T; listed(s) positive=up",
        "t(t) axis=Z; time(s)",
        "name(s) cf_role=timeseries_id",
        "name(s) cf_role=profile_id; time(s)",
        "name(s) cf_role=trajectory_id; lon(s,t); lat(s,t)",
        "trajectory; time(t); lon(s,t); lat(s,t)",
        "timeSeries; time(s,t); lon(s); lat(s)",
        "a(s) units=degrees_east; b(s) standard_name=latitude",
        "s(s) compress=y+x",
        "latCell(s)",
    ] {
        for axes in ["s,t", "t,s", "s,depth,t"] {
            let entries = format!("v({axes}) coordinates=listed; {declaration}");
            assert_eq!(cut(&entries, "v"), "s", "{entries}");
        }
    }
}

#[test]
fn maps_are_cut_and_single_series_are_refused() {
    for (entries, selection, expected) in [
        ("v(a,b)", "v", "a,b"),
        ("v(height,width)", "v", "height,width"),
        ("v(time,lat,lon)", "v[0]", "lat,lon"),
        ("v(depth,one,x)", "v", "depth,x"),
        ("v(line,pixel); time(line); lon(line,pixel); lat(line,pixel)", "v", "line,pixel"),
        ("v(j,i); depth(j)", "v", "j,i"),
        ("v(Time,lon)", "v", "lon"),
        ("v(month,s)", "v", "s"),
        ("v(s,date)", "v", "s"),
        ("v(s,time); height(s)", "", "s"),
        ("v(time,one,s)", "v", "s"),
        ("v(one,obs); time(obs)", "v", "one"),
        ("v(one,time)", "v", "one"),
        ("v(t,cell,k); cellsOnCell(cell,edge)", "v", "cell"),
        ("point; v(obs); time(obs); lon(obs); lat(obs)", "v", "obs"),
        ("v(lat,lon,time)", "v", "not time"),
        ("v(lat,depth,lon)", "v", "not depth"),
        ("v(time)", "v", "no space"),
        ("v(s,time)", "v[0]", "no space"),
        ("v(s,obs); time(obs)", "v[0]", "no space"),
        ("v(s,obs); name(s) cf_role=timeseries_id", "v[0]", "no space"),
        ("v(time,depth)", "v", "no space"),
        ("trajectory; v(obs); time(obs); lon(obs); lat(obs)", "v", "no space"),
        ("timeSeries; v(a,b); time(a,b)", "v", "no space"),
        ("timeSeriesProfile; v(p,depth); time(p); p(p) cf_role=profile_id", "v", "no space"),
        ("v(obs); size(s) sample_dimension=obs", "v", "no space"),
        ("v(obs); size(s) sample_dimension=obs", "size", "s"),
        ("v(obs); index(obs) instance_dimension=s", "v", "no space"),
    ] {
        assert_eq!(cut(entries, selection), expected, "{entries}");
    }
}
