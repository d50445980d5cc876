/* Scores each sample by its distance from the recent mean, in standard deviations.
 *
 * The mean and variance are exponentially weighted (Finch, "Incremental calculation of weighted
 * mean and variance", 2009), so each series needs only a few numbers. */
#include "peermon.h"

MANIFEST({
    "abi": 1,
    "description": "Finds samples that are far from the recent mean of their series.",
    "inputs": ["cpu.busy"],
    "params": [
        {"name": "window", "default": 60, "help": "The number of samples that count as recent."},
        {"name": "threshold", "default": 6, "help": "The score at which an event is emitted."},
        {"name": "noise", "default": 0.01, "help": "The smallest standard deviation to assume."}
    ],
    "metrics": [
        {"name": "score", "unit": "none", "help": "Standard deviations from the recent mean."},
        {"name": "mean", "help": "The recent mean."}
    ]
})

enum { WINDOW, THRESHOLD, NOISE };
enum { SCORE, MEAN };

/* A series gets no score until it has this many samples. */
#define WARM_UP 5

static struct state {
    double samples, mean, variance;
    int is_anomalous;
} states[SERIES_MAX];

static double max(double a, double b) { return a > b ? a : b; }

void EXPORT(on_series)(int series, int input) { states[series] = (struct state){0}; }

void EXPORT(on_sample)(int series, double time, double value) {
    struct state *s = &states[series];
    double difference = value - s->mean;

    if (s->samples >= WARM_UP) {
        double deviation = max(__builtin_sqrt(s->variance), param(NOISE));
        double score = __builtin_fabs(difference) / deviation, threshold = param(THRESHOLD);
        emit(SCORE, series, score);
        emit(MEAN, series, s->mean);

        /* One event per excursion, which ends at half the threshold. */
        if (score >= threshold && !s->is_anomalous) {
            s->is_anomalous = 1;
            if (difference > 0)
                EVENT(series, "is unusually high", value);
            else
                EVENT(series, "is unusually low", value);
        } else if (score < threshold / 2) {
            s->is_anomalous = 0;
        }
    }

    s->samples += 1;
    double weight = max(1 / s->samples, 1 / max(param(WINDOW), 1));
    s->mean += weight * difference;
    s->variance = (1 - weight) * (s->variance + weight * difference * difference);
}
