/* Reports series that have stopped changing, such as the progress counter of a hung job. */
#include "peermon.h"

MANIFEST({
    "abi": 1,
    "description": "Reports series that have stopped changing.",
    "inputs": ["*.progress"],
    "params": [
        {"name": "limit", "default": 120, "help": "Seconds without a change that are a stall."}
    ],
    "metrics": [
        {"name": "age", "unit": "seconds", "help": "The time since the value last changed."},
        {"name": "stalled", "unit": "count", "help": "The number of series that have stalled."}
    ]
})

enum { LIMIT };
enum { AGE, STALLED };

/* Further stalls are reported in the following seconds, to stay within the limit for one call. */
#define EVENTS_PER_TICK 16

static struct state {
    double value, changed;
    int is_active, is_stalled;
} states[SERIES_MAX];

void EXPORT(on_series)(int series, int input) { states[series] = (struct state){0}; }

void EXPORT(on_sample)(int series, double time, double value) {
    struct state *s = &states[series];
    if (s->is_active && value == s->value)
        return;
    if (s->is_stalled)
        EVENT(series, "is changing again", value);
    *s = (struct state){.value = value, .changed = time, .is_active = 1};
}

void EXPORT(on_tick)(double time) {
    double limit = param(LIMIT);
    int stalled = 0, events = 0;

    for (int series = 0; series < SERIES_MAX; series++) {
        struct state *s = &states[series];
        if (!s->is_active)
            continue;
        double age = time > s->changed ? time - s->changed : 0;
        emit(AGE, series, age);
        if (age >= limit && !s->is_stalled && events++ < EVENTS_PER_TICK) {
            s->is_stalled = 1;
            EVENT(series, "has stopped changing", s->value);
        }
        stalled += s->is_stalled;
    }
    emit(STALLED, NO_SERIES, stalled);
}
