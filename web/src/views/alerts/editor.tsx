// The form of an alerting or recording rule.

import { control, query } from "../../api/endpoints";
import { QueryInput } from "../../components/query-input";
import { type Rule, SEVERITIES, type Severity } from "./api";
import { FormError, type Outcome, useForm } from "./form";
import { RulePreview } from "./preview";
import { type Pairs, ruleFields, ruleRequest, withLabels, withSeverity } from "./rule-fields";

/** Edits `rule`, or else a new rule. */
export function Editor(props: { rule?: Rule; onClose: (outcome?: Outcome) => void }) {
  const { stored, fields, edit, submit, busy, error } = useForm({
    stored: props.rule,
    fieldsOf: ruleFields,
    fetch: async () => (await query("alerts/rules")).find(({ name }) => name === props.rule?.name),
    async save(rule, edits) {
      const request = ruleRequest(rule, edits);
      const { warnings, differences } = await control("alerts/apply", request);
      const [name] = Object.keys(request.rules);
      const text = differences?.length
        ? `Saved the rule ${name}.`
        : `The rule ${name} is unchanged.`;
      props.onClose({ text, warnings });
    },
  });

  const input = (field: "name" | "for" | "record" | "interval", hint: string) => (
    <input
      value={fields[field]}
      placeholder={hint}
      spellcheck={false}
      required={field === "name" || field === "record"}
      readOnly={field === "name" && !!stored}
      onInput={(event) => edit({ [field]: event.currentTarget.value })}
    />
  );
  /** A text that defaults to an annotation. */
  const text = (field: "message" | "advice", annotation: string) => (
    <textarea
      rows={1}
      value={fields[field]}
      placeholder={fields.annotations.find(([name]) => name === annotation)?.[1] ?? ""}
      onInput={(event) => edit({ [field]: event.currentTarget.value })}
    />
  );
  const expression = (field: "when" | "clear", label: string, hint: string) => (
    <label class="half">
      {label}
      <QueryInput
        label={label}
        value={fields[field]}
        placeholder={hint}
        onInput={(text) => edit({ [field]: text })}
      />
    </label>
  );

  return (
    <form class="alert-form alert-editor" aria-label="Rule editor" onSubmit={submit}>
      {stored?.imported && (
        <p class="warn whole">
          The next <code>peermon import</code> undoes what you change here. To keep a change, also
          make it in the rule file that has the group {stored.group}.
        </p>
      )}
      <label>Name {input("name", "low-memory")}</label>
      {stored?.record ? (
        <>
          <label>Metric to record {input("record", "")}</label>
          <label>Interval {input("interval", "default")}</label>
          {expression("when", "Query", "")}
          <PairsField noun="label" pairs={fields.labels} onChange={(labels) => edit({ labels })} />
        </>
      ) : (
        <>
          <label>
            Severity
            <select
              value={fields.severity}
              onChange={({ currentTarget: { value } }) =>
                edit(withSeverity(stored, fields, value as Severity))
              }
            >
              {SEVERITIES.map((severity) => (
                <option key={severity}>{severity}</option>
              ))}
            </select>
          </label>
          <label>Must hold for {input("for", "5m")}</label>
          {expression("when", "Fire when", "avg_over_time(mem.available[5m]) < 1GiB")}
          {expression("clear", "Clear when (optional)", "")}
          <label class="half">
            Message (optional; can use {"{{ $labels.instance }} and {{ $valueWithUnit }}"})
            {text("message", "summary")}
          </label>
          <label class="half">What to check (optional) {text("advice", "description")}</label>
          <PairsField
            noun="label"
            pairs={fields.labels}
            onChange={(labels) => edit(withLabels(fields, labels))}
          />
          <PairsField
            noun="annotation"
            pairs={fields.annotations}
            onChange={(annotations) => edit({ annotations })}
          />
          <RulePreview fields={fields} />
        </>
      )}
      <FormError error={error} />
      <div class="whole alert-buttons">
        <button type="submit" disabled={busy}>
          Save rule
        </button>
        <button type="button" onClick={() => props.onClose()}>
          Cancel
        </button>
        <label class="alert-switch">
          <input
            type="checkbox"
            checked={fields.enabled}
            onChange={(event) => edit({ enabled: event.currentTarget.checked })}
          />
          Enabled
        </label>
      </div>
    </form>
  );
}

function PairsField(props: {
  noun: "label" | "annotation";
  pairs: Pairs;
  onChange: (pairs: Pairs) => void;
}) {
  const { noun, pairs, onChange } = props;
  return (
    <fieldset class="half alert-pairs">
      <legend>{noun === "label" ? "Labels" : "Annotations"}</legend>
      {pairs.map(([name, value], index) => (
        <div key={index}>
          <input
            aria-label={`Key of ${noun} ${index + 1}`}
            placeholder="name"
            spellcheck={false}
            value={name}
            onInput={(event) => onChange(pairs.with(index, [event.currentTarget.value, value]))}
          />
          <textarea
            aria-label={`Value of ${noun} ${name || index + 1}`}
            placeholder="value"
            rows={1}
            spellcheck={false}
            value={value}
            onInput={(event) => onChange(pairs.with(index, [name, event.currentTarget.value]))}
          />
          <button
            type="button"
            aria-label={`Remove ${noun} ${name || index + 1}`}
            onClick={() => onChange(pairs.toSpliced(index, 1))}
          >
            ✕
          </button>
        </div>
      ))}
      <button type="button" onClick={() => onChange([...pairs, ["", ""]])}>
        Add {noun}
      </button>
    </fieldset>
  );
}
