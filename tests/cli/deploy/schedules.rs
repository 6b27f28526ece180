//! Schedules: summer time, pauses, crashes and long outages. `hooks` has their failovers and restores.

use jiff::Timestamp;
use statehouse_internal_client::access::v1::Schedule;
use statehouse_internal_server::bindings::Calendar;

use super::hooks::{TICKS, assert_each_second_once, await_ticks, calls, desk};
use super::{Node, run};
use crate::harness::process::assert_has;
use crate::harness::wait::SOON;
use crate::users::provider::now_seconds;

fn in_berlin(cron: &str) -> Calendar {
    Calendar::new(&Schedule { cron: cron.into(), zone: "Europe/Berlin".into(), since_ms: 0 }).unwrap()
}

fn midnight_ms(date: &str) -> u64 {
    format!("{date}T00:00:00Z").parse::<Timestamp>().unwrap().as_millisecond() as u64
}

#[test]
fn a_fixed_time_occurs_once_on_the_days_on_which_summer_time_begins_and_ends() {
    for (cron, date, expected) in [
        ("0 8 * * *", "2026-03-28", ["28T08:00:00+01", "29T08:00:00+02", "30T08:00:00+02"]),
        ("30 2,14 * * *", "2026-03-29", ["29T03:00:00+02", "29T14:30:00+02", "30T02:30:00+02"]),
        ("30 2,14 * * *", "2026-10-25", ["25T02:30:00+02", "25T14:30:00+01", "26T02:30:00+01"]),
        ("30 * * * *", "2026-03-29", ["29T01:30:00+01", "29T03:30:00+02", "29T04:30:00+02"]),
        ("30 * * * *", "2026-10-25", ["25T02:30:00+02", "25T02:30:00+01", "25T03:30:00+01"]),
    ] {
        let (calendar, mut time_ms) = (in_berlin(cron), midnight_ms(date) + 1);
        for shown in expected {
            time_ms = calendar.next_after(time_ms).unwrap();
            assert_has(&calendar.shown(time_ms), &[shown]);
        }
    }
}

#[test]
fn only_the_oldest_of_too_many_occurrences_are_skipped() {
    let (calendar, start_ms) = (in_berlin("* * * * *"), midnight_ms("2026-10-25"));
    let skipped = |late_ms| calendar.before_latest(1_000, start_ms - 1, start_ms + late_ms);
    assert_eq!(
        [59_999_999, 60_000_000, 120_000_000].map(skipped),
        [None, Some(start_ms), Some(start_ms + 60_000_000)]
    );
}

#[test]
fn a_schedule_waits_for_a_paused_outbox_and_outlives_crashes_and_refusals() {
    let (node, checkout) = (Node::temporary(&[]), desk(TICKS));
    assert_has(checkout.deploy(&node, "").ok(), &["create schedule tick", "next at 2", "[Europe/Berlin]"]);
    await_ticks(&node);
    run(&node, "outbox pause desk").ok();
    let (before, paused) = (calls(&node, "schedule:tick").len(), now_seconds());
    SOON.until("occurrences are overdue", || now_seconds() > paused + 3);
    // One may have been on its way.
    assert!(calls(&node, "schedule:tick").len() <= before + 1);
    assert_eq!(checkout.steps(&node, ""), "");
    run(&node, "outbox resume desk").ok();
    assert_each_second_once(&await_ticks(&node));

    // Occurrences that crash are kept, and run later as the schedule's user.
    run(&node, "call desk set-mode crash").ok();
    SOON.until("one has failed", || run(&node, "outbox list desk --failed").ok().contains("schedule:tick"));
    run(&node, "call desk set-mode work").ok();
    await_ticks(&node);
    run(&node, "outbox retry desk --all").ok();
    SOON.until("no occurrence is missing", || {
        let mut ticks = await_ticks(&node);
        ticks.sort_unstable();
        ticks.windows(2).all(|pair| pair[1] == pair[0] + 1)
    });

    let before = await_ticks(&node).len();
    for (mode, problem) in [("crash", "`tick` crashed"), ("refuse", "`tick` was refused")] {
        run(&node, &format!("call desk set-mode {mode}")).ok();
        SOON.every_ms(300).until("doctor reports it", || run(&node, "doctor").text().contains(problem));
    }
    run(&node, "call desk set-mode work").ok();
    assert!(await_ticks(&node)[before..].is_sorted_by(|a, b| a < b));
    SOON.until("doctor is content", || !run(&node, "doctor").text().contains("schedule tick"));

    checkout.edit("'* * ", "'*/2 * ");
    assert_eq!(checkout.steps(&node, ""), "change schedule tick");
    let changed = *await_ticks(&node).last().unwrap();
    assert!(await_ticks(&node).iter().all(|tick| *tick < changed || tick % 2 == 0));
    run(&node, "machine delete desk --yes").ok();
    assert_has(run(&node, "doctor").text(), &["application unbind schedule tick"]);
}

#[test]
fn a_plan_refuses_a_misleading_expression_and_too_many_schedules_before_its_first_step() {
    let node = Node::temporary(&[]);
    for (cron, why) in [
        ("*/90 * * * *", "does not mean every 90 minutes"),
        ("0 */36 * * *", "every 36 hours"),
        ("0 9 1-7 * MON", "must both match a day, or either"),
        ("* 2 25-31 3 +SUN", "never occurs again"),
    ] {
        desk(&TICKS.replace("* * * * * *", cron)).deploy(&node, "").failed(2, &["schedules.tick.cron", why]);
    }
    let uneven = desk(&TICKS.replace("* * * * * *", "*/25 * * * *")).deploy(&node, "--dry-run");
    assert_eq!(uneven.ok().matches("[Europe/Berlin]").count(), 3);
    assert_has(&uneven.stderr, &["one interval is shorter"]);

    let daily = TICKS.replace("* * * * * *", "0 8 * * *");
    let many = String::from_iter((0..1_100).map(|number| daily.replace(".tick", &format!(".t{number}"))));
    super::assert_stopped(
        desk(&many).deploy(&node, ""),
        &["nothing was changed", "1100 bindings", "at most 1000"],
    );
}
