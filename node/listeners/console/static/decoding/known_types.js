// The types that a schema of Protobuf may use without a reference, so that their files are not among the schemas.
// Names are without "google.". A field is its number, name and type; * marks a list.

const MESSAGES = {
  "protobuf.Struct": ["1 fields *protobuf.Struct.FieldsEntry"],
  "protobuf.Struct.FieldsEntry": ["1 key string", "2 value protobuf.Value"],
  "protobuf.Value": [
    "1 null_value protobuf.NullValue", "2 number_value double", "3 string_value string", "4 bool_value bool",
    "5 struct_value protobuf.Struct", "6 list_value protobuf.ListValue",
  ],
  "protobuf.ListValue": ["1 values *protobuf.Value"],
  "protobuf.DoubleValue": ["1 value double"],
  "protobuf.FloatValue": ["1 value float"],
  "protobuf.Int64Value": ["1 value int64"],
  "protobuf.UInt64Value": ["1 value uint64"],
  "protobuf.Int32Value": ["1 value int32"],
  "protobuf.UInt32Value": ["1 value uint32"],
  "protobuf.BoolValue": ["1 value bool"],
  "protobuf.StringValue": ["1 value string"],
  "protobuf.BytesValue": ["1 value bytes"],
  "protobuf.Empty": [],
  "protobuf.FieldMask": ["1 paths *string"],
  "type.Color": ["1 red float", "2 green float", "3 blue float", "4 alpha protobuf.FloatValue"],
  "type.Date": ["1 year int32", "2 month int32", "3 day int32"],
  "type.DateTime": [
    "1 year int32", "2 month int32", "3 day int32", "4 hours int32", "5 minutes int32", "6 seconds int32",
    "7 nanos int32", "8 utc_offset protobuf.Duration", "9 time_zone type.TimeZone",
  ],
  "type.TimeZone": ["1 id string", "2 version string"],
  "type.Decimal": ["1 value string"],
  "type.Expr": ["1 expression string", "2 title string", "3 description string", "4 location string"],
  "type.Fraction": ["1 numerator int64", "2 denominator int64"],
  "type.Interval": ["1 start_time protobuf.Timestamp", "2 end_time protobuf.Timestamp"],
  "type.LatLng": ["1 latitude double", "2 longitude double"],
  "type.LocalizedText": ["1 text string", "2 language_code string"],
  "type.Money": ["1 currency_code string", "2 units int64", "3 nanos int32"],
  "type.PhoneNumber": ["1 e164_number string", "2 short_code type.PhoneNumber.ShortCode", "3 extension string"],
  "type.PhoneNumber.ShortCode": ["1 region_code string", "2 number string"],
  "type.PostalAddress": [
    "1 revision int32", "2 region_code string", "3 language_code string", "4 postal_code string",
    "5 sorting_code string", "6 administrative_area string", "7 locality string", "8 sublocality string",
    "9 address_lines *string", "10 recipients *string", "11 organization string",
  ],
  "type.Quaternion": ["1 x double", "2 y double", "3 z double", "4 w double"],
  "type.TimeOfDay": ["1 hours int32", "2 minutes int32", "3 seconds int32", "4 nanos int32"],
};
const ENUMS = {
  "protobuf.NullValue": ["NULL_VALUE"],
  "type.CalendarPeriod": [
    "CALENDAR_PERIOD_UNSPECIFIED", "DAY", "WEEK", "FORTNIGHT", "MONTH", "QUARTER", "HALF", "YEAR",
  ],
  "type.DayOfWeek": [
    "DAY_OF_WEEK_UNSPECIFIED", "MONDAY", "TUESDAY", "WEDNESDAY", "THURSDAY", "FRIDAY", "SATURDAY", "SUNDAY",
  ],
  "type.Month": [
    "MONTH_UNSPECIFIED", "JANUARY", "FEBRUARY", "MARCH", "APRIL", "MAY", "JUNE", "JULY", "AUGUST", "SEPTEMBER",
    "OCTOBER", "NOVEMBER", "DECEMBER",
  ],
};
const SCALARS = { double: 1, float: 2, int64: 3, uint64: 4, int32: 5, bool: 8, string: 9, bytes: 12, uint32: 13 };
const [MESSAGE, ENUM] = [11, 14];
const ZEROS = { BoolValue: false, StringValue: "", BytesValue: "" };
const camel = (path) => path.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
/** The JSON form of the types that Protobuf's JSON does not show as plain objects. */
const FORMS = {
  Struct: (found) => found.fields ?? {},
  ListValue: (found) => found.values ?? [],
  Value: (found) => ("null_value" in found ? null : (Object.values(found)[0] ?? null)),
  FieldMask: (found) => (found.paths ?? []).map(camel).join(","),
};

/** Return the types by their full names, as `protobuf.js` defines those of a schema. */
export function knownTypes() {
  const types = new Map();
  for (const [name, values] of Object.entries(ENUMS)) {
    types.set(`.google.${name}`, new Map(values.map((value, number) => [BigInt(number), value])));
  }
  for (const [name, fields] of Object.entries(MESSAGES)) {
    types.set(`.google.${name}`, { fields: new Map(fields.map(fieldOf)), isMap: name.endsWith("Entry"), form: formOf(name) });
  }
  return types;
}

function fieldOf(text) {
  const [number, name, kind] = text.split(" ");
  const inner = kind.replace("*", "");
  const type = SCALARS[inner] ?? (inner in ENUMS ? ENUM : MESSAGE);
  return [Number(number), { name, type, typeName: inner in SCALARS ? "" : `.google.${inner}`, isList: inner !== kind }];
}

function formOf(name) {
  const own = name.replace("protobuf.", "");
  return FORMS[own] ?? (own.endsWith("Value") ? (found) => found.value ?? ZEROS[own] ?? 0 : undefined);
}
