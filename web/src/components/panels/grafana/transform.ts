// Runs the transformations of an imported panel.

import {
  type DataFrame,
  type DataTransformerInfo,
  type FieldConfig,
  FieldType,
  getFieldDisplayName,
  getFieldMatcher,
  type MatcherConfig,
  reduceField,
  standardTransformers,
  standardTransformersRegistry,
  ThresholdsMode,
  type TransformerRegistryItem,
  transformDataFrame,
} from "@grafana/data";
import type { View } from "./options";

standardTransformersRegistry.setInit(() =>
  [...new Set<DataTransformerInfo>(Object.values(standardTransformers))].map((one) => {
    const { id, name, aliasIds } = one;
    return { id, name, aliasIds, transformation: async () => one } as TransformerRegistryItem;
  }),
);

export async function transform(
  frames: DataFrame[],
  { transformations }: View,
  interpolate: (text: string) => string,
): Promise<DataFrame[]> {
  let result = frames;
  for (const step of transformations) {
    if (step.id === "configFromData") {
      result = configFromData(result, step.options ?? {});
      continue;
    }
    // The library would skip it, and a file of peermon's format can name any.
    if (!standardTransformersRegistry.getIfExists(step.id))
      throw new Error(`The transformation "${step.id}" is not supported.`);
    if (result.length === 0) continue;
    result = await new Promise((next, error) =>
      transformDataFrame([step], result, { interpolate }).subscribe({ next, error }),
    );
  }
  return result;
}

interface ConfigFromData {
  configRefId?: string;
  applyTo?: MatcherConfig;
  mappings?: {
    fieldName: string;
    handlerKey?: string;
    reducerId?: string;
    handlerArguments?: { threshold?: { color?: string } };
  }[];
}

/** Takes the result of one query out of the frames, and makes it into options of the others. */
function configFromData(frames: DataFrame[], options: ConfigFromData): DataFrame[] {
  const { configRefId = "config", applyTo = { id: "numeric" }, mappings = [] } = options;
  const source = frames.find(({ refId }) => refId === configRefId);
  if (!source) return frames;

  const config: FieldConfig = {};
  for (const field of source.fields.filter(({ type }) => type !== FieldType.time)) {
    const name = getFieldDisplayName(field, source);
    const mapping = mappings.find(({ fieldName }) => fieldName === name);
    const reducer = mapping?.reducerId ?? "lastNotNull";
    const value = reduceField({ field, reducers: [reducer] })[reducer];
    const key = mapping?.handlerKey ?? name.toLowerCase();
    if (value == null) continue;
    if (key === "min" || key === "max" || key === "decimals") config[key] = Number(value);
    if (key === "unit" || key === "displayName") config[key] = String(value);
    if (key === "threshold1") {
      const color = mapping?.handlerArguments?.threshold?.color ?? "red";
      config.thresholds ??= { mode: ThresholdsMode.Absolute, steps: [] };
      config.thresholds.steps.push({ value: Number(value), color });
    }
  }

  const matches = getFieldMatcher(applyTo);
  const others = frames.filter((frame) => frame !== source || frames.length === 1);
  return others.map((frame) => ({
    ...frame,
    fields: frame.fields.map((field) =>
      matches(field, frame, frames) ? { ...field, config: { ...field.config, ...config } } : field,
    ),
  }));
}
