//! The times at which a backup schedule runs.

use croner::{
    Cron,
    parser::{CronParser, Seconds, Year},
};
use jiff::{Timestamp, tz::TimeZone};
use rookery_proto::{
    Reason,
    log::v1::Refusal,
    refusal::refusal_at,
    task::v1::{BackupSchedule, TaskRun},
};

use crate::Result;

/// A parsed schedule.
#[derive(Debug, Clone)]
pub struct Schedule {
    full: Cron,
    incremental: Option<Cron>,
    zone: TimeZone,
}

impl Schedule {
    /// Parses the cron expressions and the time zone.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` with the field. This includes an expression that no date matches.
    pub fn parse(schedule: &BackupSchedule) -> Result<Self> {
        let zone = match schedule.time_zone.as_str() {
            "" => TimeZone::UTC,
            name => TimeZone::get(name).map_err(|_| {
                invalid("time_zone", "is not a time zone; use an IANA name such as Europe/Berlin")
            })?,
        };
        let incremental = Some(&schedule.incremental).filter(|text| !text.is_empty());
        Ok(Self {
            full: cron("full", &schedule.full)?,
            incremental: incremental.map(|text| cron("incremental", text)).transpose()?,
            zone,
        })
    }

    /// Returns the next run. Full backups are due after `full_unix_ms`, and incremental ones after `any_unix_ms`. If both
    /// are due by `now_unix_ms`, or at the same time, the run is a full backup.
    #[must_use]
    pub fn next(&self, full_unix_ms: i64, any_unix_ms: i64, now_unix_ms: i64) -> Option<TaskRun> {
        let full = next_time(&self.full, &self.zone, full_unix_ms);
        let incremental =
            self.incremental.as_ref().and_then(|cron| next_time(cron, &self.zone, any_unix_ms));
        let unix_ms = full.into_iter().chain(incremental).min()?;
        Some(TaskRun { unix_ms, full: full.is_some_and(|it| it <= unix_ms.max(now_unix_ms)) })
    }

    /// Returns the runs after a time, in order.
    pub fn after(&self, unix_ms: i64) -> impl Iterator<Item = TaskRun> {
        let next = |unix_ms| self.next(unix_ms, unix_ms, unix_ms);
        std::iter::successors(next(unix_ms), move |run| next(run.unix_ms))
    }
}

fn cron(field: &str, text: &str) -> Result<Cron> {
    const EXAMPLE: &str =
        "use five fields (minute, hour, day, month, weekday), such as `0 2 * * 0`";
    let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed).build();
    let cron =
        parser.parse(text).map_err(|_| invalid(field, &format!("is malformed; {EXAMPLE}")))?;
    match next_time(&cron, &TimeZone::UTC, 0) {
        Some(_) => Ok(cron),
        None => Err(invalid(field, &format!("matches no date; {EXAMPLE}"))),
    }
}

fn next_time(cron: &Cron, zone: &TimeZone, after_unix_ms: i64) -> Option<i64> {
    let after = Timestamp::from_second(after_unix_ms.div_euclid(1_000)).ok()?;
    let next = cron.find_next_occurrence(&after.to_zoned_datetime(zone.clone()), false).ok()?;
    Some(next.timestamp().as_millisecond())
}

fn invalid(field: &str, why: &str) -> Refusal {
    refusal_at(Reason::InvalidArgument, format!("schedule.{field}"), why)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(full: &str, incremental: &str, time_zone: &str) -> Result<Schedule> {
        let [full, incremental, time_zone] = [full, incremental, time_zone].map(str::to_owned);
        Schedule::parse(&BackupSchedule { full, incremental, time_zone, ..Default::default() })
    }

    fn ms(time: &str) -> i64 {
        format!("2027-{time}Z").parse::<Timestamp>().unwrap().as_millisecond()
    }

    #[test]
    fn bad_schedules_name_their_field() {
        for (full, incremental, zone, field) in [
            ("0 0 2 * * 0", "", "", "schedule.full"),
            ("", "", "", "schedule.full"),
            ("0 0 30 2 *", "", "", "schedule.full"),
            ("0 2 * * 0", "* * * * * *", "", "schedule.incremental"),
            ("0 2 * * 0", "", "Mars/Base", "schedule.time_zone"),
            ("0 2 * * 0", "", "../../etc/passwd", "schedule.time_zone"),
        ] {
            assert_eq!(parse(full, incremental, zone).unwrap_err().field, field, "{full} {zone}");
        }
    }

    #[test]
    fn missed_runs_are_made_up_once_and_a_full_backup_wins() {
        let schedule = parse("0 2 * * *", "0 * * * *", "").unwrap();
        for (full, any, now, due, is_full) in [
            ("01-01T02:00:30", "01-01T02:00:30", "01-01T02:10", "01-01T03:00", false),
            ("01-01T02:00:30", "01-02T01:00:30", "01-02T01:10", "01-02T02:00", true),
            // After an outage.
            ("01-01T02:00:30", "01-01T05:00:30", "01-09T12:30", "01-01T06:00", true),
            // An incremental backup was running at the time of the full one.
            ("01-01T02:00:30", "01-02T02:20", "01-02T02:20", "01-02T02:00", true),
        ] {
            let expected = TaskRun { unix_ms: ms(due), full: is_full };
            assert_eq!(schedule.next(ms(full), ms(any), ms(now)), Some(expected), "{now}");
        }
    }

    #[test]
    fn daily_backup_runs_once_on_the_days_of_a_clock_change() {
        let schedule = parse("30 2 * * *", "", "Europe/Berlin").unwrap();
        for (from, to) in [("03-26T12:00", "03-30T12:00"), ("10-29T12:00", "11-02T12:00")] {
            assert_eq!(schedule.after(ms(from)).take_while(|it| it.unix_ms < ms(to)).count(), 4);
        }
        assert_eq!(schedule.after(ms("07-01T12:00")).next().unwrap().unix_ms, ms("07-02T00:30"));
    }
}
