/* table.h - a configuration that is a table: the name of an attribute, and a number for each of its values. */
#ifndef TABLE_H
#define TABLE_H

#include "permitd.h"

#define CONFIG_MAX 16384
#define VALUE_MAX 1024
#define ROWS_MAX (CONFIG_MAX / 4) /* the shortest is "a 1\n" */

typedef struct {
	char text[CONFIG_MAX];
	int len;
	permitd_word attribute;
	struct {
		permitd_word value;
		int number;
	} rows[ROWS_MAX];
	int row_count;
	int others; /* the number beside *, or -1 */
} permitd_table;

/* Reads a line that is no row of the table. It returns 0 if the line is not for it, 1 if it is, -1 if it is wrong. */
typedef int (*permitd_line_reader)(permitd_word first, permitd_text rest);

/* Reads and checks the configuration; returns the result of configure. The hint says what lines may follow the first. */
static inline int permitd_table_load(permitd_table *t, permitd_line_reader other, const char *hint, int hint_len) {
	t->others = -1;
	t->len = permitd_config_get(t->text, CONFIG_MAX);
	permitd_text text = {t->text, t->text + t->len}, line;
	while (permitd_next_line(&text, &line)) {
		permitd_text whole = line;
		permitd_word first = permitd_next_word(&line);
		if (first.len == 0 || first.text[0] == '#') continue;
		if (t->attribute.len == 0) {
			permitd_word name = permitd_next_word(&line);
			if (!permitd_is(first, PERMITD_TEXT("attribute")) || name.len == 0 || permitd_next_word(&line).len != 0)
				return permitd_refuse_line(t->text, whole, PERMITD_TEXT("expected: attribute NAME"));
			t->attribute = name;
			continue;
		}
		int read = other ? other(first, line) : 0;
		if (read < 0) return permitd_refuse_line(t->text, whole, hint, hint_len);
		if (read > 0) continue;
		int number = permitd_number(permitd_next_word(&line));
		if (number < 0 || permitd_next_word(&line).len != 0) return permitd_refuse_line(t->text, whole, hint, hint_len);
		if (t->others < 0 && permitd_is(first, PERMITD_TEXT("*"))) t->others = number;
		t->rows[t->row_count].value = first;
		t->rows[t->row_count++].number = number;
	}
	if (t->attribute.len == 0) {
		permitd_log(3, PERMITD_TEXT("the configuration begins with: attribute NAME"));
		return 1;
	}
	return 0;
}

/* The number beside the request's value, or beside *, or -1. */
static inline int permitd_table_find(permitd_table *t) {
	char value[VALUE_MAX];
	int len = permitd_attr_get(t->attribute.text, t->attribute.len, value, VALUE_MAX);
	for (int i = 0; i < t->row_count; i++)
		if (permitd_is(t->rows[i].value, value, len)) return t->rows[i].number;
	return t->others;
}

#endif
